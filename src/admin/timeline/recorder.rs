//! Records the timeline of this node, and saves it.
//!
//! Promises: the records are served from memory, so a slow, full or damaged disk only keeps them from surviving a
//! restart. Nothing is written while the disk has no space for copies, or the node knows no catalog.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::time::sleep;

use super::limits::{OBSERVE_EVERY, SAVE_EVERY, SAVE_IDLE_EVERY};
use super::observer::Observer;
use super::records::{Event, Records, TimedEvent};
use crate::Admin;
use tetrarch_consensus::Groups;
use tetrarch_runtime::boxed;
use tetrarch_storage::budget::Purpose;
use tetrarch_storage::engine::SideStore;

/// Records the events and the load of a node.
#[derive(Debug)]
pub struct Recorder {
    admin: Admin,
    groups: Arc<Groups>,
    /// Locked during a save, so that the last one follows a save whose task was stopped.
    store: Mutex<Arc<dyn SideStore>>,
    observer: Mutex<Observer>,
    /// Whether there were requests or events since the last save.
    has_news: AtomicBool,
}

impl Recorder {
    /// Gives the timeline the records of earlier runs, as far as they can be read.
    #[boxed]
    pub async fn open(admin: Admin, groups: Arc<Groups>, store: Arc<dyn SideStore>) -> Arc<Self> {
        let (env, stored) = (admin.service.env(), Arc::clone(&store));
        match env.tasks.blocking(move || stored.load()).await {
            Ok(rows) => *admin.state.timeline.records.lock() = Records::from_rows(&rows),
            Err(error) => {
                tracing::warn!(%error, "cannot read the events and graphs of the web UI: they start empty");
            }
        }
        let (store, observer) = (Mutex::new(store), Mutex::new(Observer::new(env.clock.now())));
        Arc::new(Self { admin, groups, store, observer, has_news: false.into() })
    }

    /// Records and saves, for ever.
    #[boxed]
    pub async fn run(self: Arc<Self>) {
        self.add_own(Event::Started(self.admin.service.node()));
        tokio::join!(self.keep_observing(), self.keep_saving());
    }

    /// Records the shutdown, and saves.
    pub async fn close(self: &Arc<Self>) {
        self.observe_load();
        self.add_own(Event::Stopped(self.admin.service.node()));
        if let Err(error) = self.save().await {
            tracing::info!(%error, "cannot save the last events and graphs of the web UI");
        }
    }

    async fn keep_observing(&self) {
        loop {
            sleep(OBSERVE_EVERY).await;
            self.observe_load();
            let Some(catalog) = self.admin.service.catalog() else { continue };
            let events = self.observer.lock().events(&self.admin.service, &catalog);
            events.into_iter().for_each(|event| self.add(event));
        }
    }

    fn observe_load(&self) {
        let (node, catalog) = (&self.admin.service.coordinator, self.admin.service.catalog());
        let Some(catalog) = catalog else { return };
        let load = self.observer.lock().load(node, &catalog);
        self.admin.state.timeline.records.lock().add_load(node.env.clock.wall_ms(), &load);
        self.has_news.fetch_or(load.reads + load.writes > 0, Ordering::Relaxed);
    }

    fn add_own(&self, event: Event) {
        self.add(TimedEvent {
            at_ms: self.admin.service.env().clock.wall_ms(),
            event,
            previous: None,
        });
    }

    fn add(&self, event: TimedEvent) {
        self.admin.state.timeline.records.lock().add_event(event);
        self.has_news.store(true, Ordering::Relaxed);
    }

    async fn keep_saving(self: &Arc<Self>) {
        let clock = &self.admin.service.env().clock;
        let (mut saved_at, mut has_failed) = (clock.now(), false);
        loop {
            sleep(SAVE_EVERY).await;
            let has_news = self.has_news.swap(false, Ordering::Relaxed);
            if (has_news && !has_failed) || clock.now().since(saved_at) >= SAVE_IDLE_EVERY {
                let saved = self.save().await;
                if let (Err(error), false) = (&saved, has_failed) {
                    tracing::info!(%error, "cannot save the events and graphs of the web UI, retrying");
                }
                (saved_at, has_failed) = (clock.now(), saved.is_err());
            }
        }
    }

    async fn save(self: &Arc<Self>) -> io::Result<()> {
        if self.admin.service.catalog().is_none() {
            return Ok(());
        }
        if self.groups.disk_pressure() >= Purpose::Copy.refused_at() {
            return Err(io::Error::other("the disk is nearly full"));
        }
        let this = Arc::clone(self);
        let save = move || {
            let store = this.store.lock();
            let rows = this.admin.state.timeline.records.lock().to_rows();
            store.save(rows)
        };
        self.admin.service.env().tasks.blocking(save).await
    }
}
