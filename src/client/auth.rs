//! The administration of users, tokens and roles.

use hyper::Method;
use serde::Serialize;

use super::call::{Call, Repeat};
use super::encoding::segment;
use super::{Client, ClientError};
use tetrarch_wire::{
    AUTH_PATH, AuthSelf, AuthView, ChangeReply, RoleChange, TokenCreated, TokenRequest, UserChange,
};

impl Client {
    /// Returns users, roles and tokens.
    ///
    /// # Errors
    ///
    /// When no endpoint answered, or this client may not see them.
    pub async fn auth(&self) -> Result<AuthView, ClientError> {
        self.call(Call::read(AUTH_PATH.to_owned())).await?.json()
    }

    /// Returns the user of this client, and what the user may do.
    ///
    /// # Errors
    ///
    /// When no endpoint answered, or the token is not valid.
    pub async fn auth_self(&self) -> Result<AuthSelf, ClientError> {
        self.call(Call::read(format!("{AUTH_PATH}/self"))).await?.json()
    }

    /// Requires authentication from now on, and creates the token of an administrator. With a token
    /// of the caller's own in the request, a repetition has no further effect.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn require_auth(&self, request: &TokenRequest) -> Result<TokenCreated, ClientError> {
        self.create_with("require", request).await
    }

    /// Creates a token. A try with an unknown outcome is retried only if the request has a token of the
    /// caller's own.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn create_token(&self, request: &TokenRequest) -> Result<TokenCreated, ClientError> {
        self.create_with("tokens", request).await
    }

    async fn create_with(
        &self,
        path: &str,
        request: &TokenRequest,
    ) -> Result<TokenCreated, ClientError> {
        let mut call =
            Call::administrative(Method::POST, format!("{AUTH_PATH}/{path}"), &self.inner.env)
                .json(request);
        // Only the response to the first try has a token that the server generates.
        if request.token.is_none() {
            call.repeat = Repeat::IfSure;
        }
        self.clone().protecting_tokens().call(call).await?.json()
    }

    /// Serves requests without a token again.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn open_auth(&self) -> Result<ChangeReply, ClientError> {
        self.change_auth(Method::POST, "open").await
    }

    /// Creates a user, or replaces the roles of one.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn put_user(
        &self,
        user: &str,
        change: &UserChange,
    ) -> Result<ChangeReply, ClientError> {
        self.put_auth(&format!("users/{}", segment(user)), change).await
    }

    /// Deletes a user with all tokens.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn delete_user(&self, user: &str) -> Result<ChangeReply, ClientError> {
        self.change_auth(Method::DELETE, &format!("users/{}", segment(user))).await
    }

    /// Creates a role, or replaces the rules of one.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn put_role(
        &self,
        role: &str,
        change: &RoleChange,
    ) -> Result<ChangeReply, ClientError> {
        self.put_auth(&format!("roles/{}", segment(role)), change).await
    }

    /// Deletes a role that no user has.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn delete_role(&self, role: &str) -> Result<ChangeReply, ClientError> {
        self.change_auth(Method::DELETE, &format!("roles/{}", segment(role))).await
    }

    /// Revokes the token with this id.
    ///
    /// # Errors
    ///
    /// As [`Client::put`].
    pub async fn revoke_token(&self, id: &str) -> Result<ChangeReply, ClientError> {
        self.change_auth(Method::DELETE, &format!("tokens/{}", segment(id))).await
    }

    async fn put_auth(
        &self,
        path: &str,
        change: &impl Serialize,
    ) -> Result<ChangeReply, ClientError> {
        let call =
            Call::administrative(Method::PUT, format!("{AUTH_PATH}/{path}"), &self.inner.env);
        self.call(call.json(change)).await?.json()
    }

    async fn change_auth(&self, method: Method, path: &str) -> Result<ChangeReply, ClientError> {
        self.call(Call::administrative(method, format!("{AUTH_PATH}/{path}"), &self.inner.env))
            .await?
            .json()
    }
}
