//! Replaces `services.rs` in a program that wants only membership and topics.
//!
//! The record of such a board tells the master to give it no service. A master of release 0.3.0 does not
//! read that, so the board also refuses each start.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use hedgerow_core::base::id::{Keypair, NodeId};
use hedgerow_core::interface::io::{Effect, Input, PublishedView};
use hedgerow_core::node::Node;
use hedgerow_core::state::holdings::Held;
use hedgerow_core::trust::record::Board;
use hedgerow_network::publish::Places;
use hedgerow_network::swarm::{Swarm, SwarmEvent};
use tokio::sync::watch;

use super::Settings;
use super::error::StartError;
use crate::board::home::HomeLock;

const NO_SERVICES: &str = "the program on this board is built without services";

pub(super) struct Stores;

#[derive(Clone, Debug)]
pub(crate) struct Options;

#[derive(Clone, Debug)]
pub(super) struct Handle;

pub(super) struct Services;

pub(super) enum ServiceEvent {}

impl Services {
    pub(super) fn is_gateway(&self) -> bool {
        false
    }

    pub(super) fn is_passive(&self) -> bool {
        false
    }

    pub(super) fn start(
        _: &Settings,
        _: Options,
        _: (&Path, &Arc<HomeLock>),
        _: Keypair,
        _: Stores,
        _: watch::Receiver<Places>,
        _: &Board,
    ) -> Result<Self, StartError> {
        Ok(Self)
    }

    pub(super) fn first_inputs(&self) -> Vec<Input> {
        Vec::new()
    }

    pub(super) fn handle(&self) -> Handle {
        Handle
    }

    pub(super) async fn next(&mut self) -> ServiceEvent {
        std::future::pending().await
    }

    pub(super) fn on_event(
        &mut self,
        event: ServiceEvent,
        _: &Node,
        _: &Swarm,
    ) -> (Option<Input>, bool) {
        match event {}
    }

    pub(super) fn take_routine(&self, _: &Input) -> bool {
        false
    }

    pub(super) fn execute(&mut self, effect: Effect, _: &Node, _: &Swarm) -> Option<Input> {
        super::refusal::refuse(effect, NO_SERVICES)
    }

    pub(super) fn use_swarm(&self, _: &Swarm) {}

    pub(super) fn on_admitted(&self, _: &NodeId) {}

    pub(super) fn on_stream(&mut self, _: SwarmEvent) {}

    pub(super) fn watch(&mut self, _: &Node) {}

    pub(super) fn clean_up(&mut self, _: &Node) {}

    pub(super) fn everywhere_ports(&self) -> Vec<PublishedView> {
        Vec::new()
    }

    pub(super) fn stop_everywhere(&self) {}
}

#[expect(clippy::unused_async, reason = "the signature of the other module")]
pub(super) async fn open_stores(_: &Path) -> Result<(Stores, Held, Vec<Input>), StartError> {
    Ok((Stores, Held::default(), Vec::new()))
}

pub(super) fn folders_with_states(_: &Path) -> Vec<(PathBuf, Option<String>)> {
    Vec::new()
}

pub(super) fn supervisors(_home: &Path) -> hedgerow_network::publish::Folders {
    Box::new(|_| None)
}
