//! Calls about the cluster itself: its state, its members, the route of a key, the server's limits.
//!
//! Relies on: `retry` for retries.
//!
//! ```no_run
//! # mod tetrarch { pub use ::tetrarch_client as client; pub use ::{tetrarch_runtime as runtime, tetrarch_wire as wire}; }
//! # async fn tour(client: tetrarch::client::Client) -> Result<(), tetrarch::client::ClientError> {
//! let view = client.cluster_status().await?.status.view;
//! let route = client.route("default", b"users/ada").await?;
//! assert!(view.groups.iter().any(|group| group.id == route.group));
//! for (name, limit) in client.limits().await?.limits {
//!     println!("{name}: {} {}", limit.value, limit.unit);
//! }
//! # Ok(()) }
//! ```

use hyper::Method;

use super::call::{Call, Repeat};
use super::encoding::{encode, segment};
use super::limits::CLIENT_CUT_TIMEOUT_MIN;
use super::{Client, ClientError};
use tetrarch_wire::{
    CANCEL_REMOVAL_PATH, CLUSTER_PATH, CUT_PATH, CancelRemovalRequest, ChangeReply, ClusterName,
    ClusterView, CutView, DRAIN_PATH, DrainRequest, FINALIZE_PATH, FinalizeRequest, GROUPS_PATH,
    GroupExplanation, JoinRequest, LAB_PATH, LIMITS_PATH, LabOrder, LimitsView, MOVE_PATH,
    MoveRequest, NAME_PATH, NODES_PATH, OVERVIEW_PATH, OverviewDocument, REMOVE_PATH, REPLACE_PATH,
    RESHARDING_PATH, ROUTE_PATH, RemoveRequest, ReplaceRequest, ReshardOrder, ReshardingView,
    RouteView, SETTINGS_PATH, SettingsChange, SettingsView, StatusDocument, TIME_PATH, TimeView,
    UNDRAIN_PATH, VERIFY_PATH, VerifyPage, VerifyRequest,
};

impl Client {
    /// The cluster as one node sees it, with every change of its nodes and groups that was acknowledged before.
    ///
    /// # Errors
    ///
    /// When no endpoint answered, or the system group has no quorum.
    pub async fn cluster_linearizable(&self) -> Result<ClusterView, ClientError> {
        self.call(Call::read(format!("{CLUSTER_PATH}?linearizable=1"))).await?.json()
    }

    /// The cluster as one node sees it: its nodes and groups, what moves between them, and what it can lose.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn cluster_status(&self) -> Result<StatusDocument, ClientError> {
        self.call(Call::read(CLUSTER_PATH.to_owned())).await?.json()
    }

    /// The cluster as one node sees it, with its problems, its load, and what it can lose at this moment.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn cluster_overview(&self) -> Result<OverviewDocument, ClientError> {
        self.call(Call::read(OVERVIEW_PATH.to_owned())).await?.json()
    }

    /// The group, slot and leader of a key.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn route(&self, ns: &str, key: &[u8]) -> Result<RouteView, ClientError> {
        let (ns, key) = (segment(ns), encode(key));
        let path = format!("{ROUTE_PATH}?ns={ns}&key={key}");
        self.call(Call::read(path)).await?.json()
    }

    /// The limits that the server enforces.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn limits(&self) -> Result<LimitsView, ClientError> {
        self.call(Call::read(LIMITS_PATH.to_owned())).await?.json()
    }

    /// The time on which the clocks of the cluster agree.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn cluster_time(&self) -> Result<TimeView, ClientError> {
        self.call(Call::read(TIME_PATH.to_owned())).await?.json()
    }

    /// Whether the node at `endpoint` is ready; one try without a retry.
    pub async fn ready(&self, endpoint: &str) -> bool {
        let Ok(answer) = self.request_once(endpoint, "/readyz").await else { return false };
        answer.check_origin(answer.body.starts_with(b"ready")).is_ok()
    }

    /// The metrics of the node at `endpoint` in the Prometheus text format; one try.
    ///
    /// # Errors
    ///
    /// When it did not answer.
    pub async fn metrics(&self, endpoint: &str) -> Result<String, ClientError> {
        let answer = self.request_once(endpoint, "/metrics").await?;
        let text = String::from_utf8_lossy(&answer.body).into_owned();
        answer.check_origin(text.contains("tetrarch_"))?;
        Ok(text)
    }

    /// Sets the simulated network delays, cut links and clock error of a node that runs with fault
    /// injection.
    ///
    /// # Errors
    ///
    /// When the node did not answer, or runs without fault injection.
    pub async fn order_lab(&self, order: &LabOrder) -> Result<(), ClientError> {
        // Setting the same values twice has no further effect.
        let call = Call::new(Method::PUT, LAB_PATH.to_owned(), Repeat::Free).json(order);
        self.call(call).await?.check_no_content()
    }

    /// Registers a node with the cluster, with its zone and role.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn add_node(&self, request: &JoinRequest) -> Result<ChangeReply, ClientError> {
        self.change_irreversibly(NODES_PATH, request).await
    }

    /// One index of each group, all from the same point in time. All writes of the cluster wait meanwhile.
    ///
    /// # Errors
    ///
    /// When no endpoint answered, or writes could not be held back for a moment.
    pub async fn cut(&self) -> Result<CutView, ClientError> {
        self.call(self.cut_call("")).await?.json()
    }

    pub(super) fn cut_call(&self, query: &str) -> Call<'static> {
        // A second cut has no further effect.
        let call = Call::new(Method::POST, format!("{CUT_PATH}{query}"), Repeat::Free);
        let timeout = self.inner.options.timeout.max(CLIENT_CUT_TIMEOUT_MIN);
        Call { timeout: Some(timeout), ..call }
    }

    /// Compares the replicas of the groups for about a second. The cursor of the page continues the comparison.
    ///
    /// # Errors
    ///
    /// When no endpoint answered, or there is no such group.
    pub async fn verify(&self, request: &VerifyRequest) -> Result<VerifyPage, ClientError> {
        let call = Call::new(Method::POST, VERIFY_PATH.to_owned(), Repeat::Free);
        self.call(call.json(request)).await?.json()
    }

    /// Moves the replicas of one node to another.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn replace(&self, request: &ReplaceRequest) -> Result<ChangeReply, ClientError> {
        self.change(REPLACE_PATH, request).await
    }

    /// Removes a node; its replicas move to the others.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn remove_node(&self, request: &RemoveRequest) -> Result<ChangeReply, ClientError> {
        self.change(REMOVE_PATH, request).await
    }

    /// Keeps a node that is being removed or replaced.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn cancel_removal(&self, node: u64) -> Result<ChangeReply, ClientError> {
        self.change(CANCEL_REMOVAL_PATH, &CancelRemovalRequest { node }).await
    }

    /// Keeps leadership off a node until [`Client::undrain_node`]. It returns before the leaders have moved:
    /// `drained` of [`Client::cluster_overview`] lists the groups that are left.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn drain_node(&self, node: u64) -> Result<ChangeReply, ClientError> {
        self.change(DRAIN_PATH, &DrainRequest { node }).await
    }

    /// Lets a drained node lead again.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn undrain_node(&self, node: u64) -> Result<ChangeReply, ClientError> {
        self.change(UNDRAIN_PATH, &DrainRequest { node }).await
    }

    /// Moves one replica of a group to another node.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn move_replica(&self, request: &MoveRequest) -> Result<ChangeReply, ClientError> {
        self.change(MOVE_PATH, request).await
    }

    /// Finalizes an upgrade: from then on no node can go back to the older release.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn finalize_upgrade(
        &self,
        request: &FinalizeRequest,
    ) -> Result<ChangeReply, ClientError> {
        self.change_irreversibly(FINALIZE_PATH, request).await
    }

    /// The settings that decide about replicas and leaders.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn cluster_settings(&self) -> Result<SettingsView, ClientError> {
        self.call(Call::read(SETTINGS_PATH.to_owned())).await?.json()
    }

    /// Changes these settings.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn change_cluster_settings(
        &self,
        change: &SettingsChange,
    ) -> Result<ChangeReply, ClientError> {
        let call = Call::administrative(Method::PATCH, SETTINGS_PATH.to_owned(), &self.inner.env)
            .json(change);
        self.call(call).await?.json()
    }

    /// The number of groups, and the progress of resharding.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn resharding(&self) -> Result<ReshardingView, ClientError> {
        self.call(Call::read(RESHARDING_PATH.to_owned())).await?.json()
    }

    /// Splits and merges the groups to this number in the background; with `None` their number follows the nodes.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn set_groups(&self, groups: Option<u64>) -> Result<ChangeReply, ClientError> {
        let call = Call::administrative(Method::PUT, RESHARDING_PATH.to_owned(), &self.inner.env);
        self.call(call.json(&ReshardOrder { groups })).await?.json()
    }

    /// Returns the name of the cluster, if it has one.
    ///
    /// # Errors
    ///
    /// When no endpoint answered.
    pub async fn cluster_name(&self) -> Result<Option<String>, ClientError> {
        let answer = self.call(Call::read(NAME_PATH.to_owned())).await?;
        Ok(answer.json::<ClusterName>()?.name)
    }

    /// Names the cluster, or removes its name.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn set_cluster_name(&self, name: Option<String>) -> Result<ChangeReply, ClientError> {
        let call = Call::administrative(Method::PUT, NAME_PATH.to_owned(), &self.inner.env);
        self.call(call.json(&ClusterName { name })).await?.json()
    }

    /// Why a group lies and is led where it is.
    ///
    /// # Errors
    ///
    /// When no endpoint answered, or there is no such group.
    pub async fn explain_group(&self, group: u64) -> Result<GroupExplanation, ClientError> {
        self.call(Call::read(format!("{GROUPS_PATH}/{group}"))).await?.json()
    }

    /// Makes a change that may be repeated, since it cannot take effect a second time.
    async fn change_irreversibly<T: serde::Serialize + Sync>(
        &self,
        path: &str,
        request: &T,
    ) -> Result<ChangeReply, ClientError> {
        self.call(Call::new(Method::POST, path.to_owned(), Repeat::Free).json(request))
            .await?
            .json()
    }

    async fn change<T: serde::Serialize + Sync>(
        &self,
        path: &str,
        request: &T,
    ) -> Result<ChangeReply, ClientError> {
        let call =
            Call::administrative(Method::POST, path.to_owned(), &self.inner.env).json(request);
        self.call(call).await?.json()
    }
}
