//! The registry logic that all service protocols share.
//!
//! A protocol may use at most 12 of the names below, which `tests/tidy.rs` enforces.
//!
//! | task | names | notes |
//! |---|---|---|
//! | identify the caller | [`Caller`] | `Caller::authenticate` takes the connection's peer and its credentials, which `http_server` extracts |
//! | reject a request | [`ServiceError`] | `details().cause` is an `ErrorCause`, from which the protocol chooses its response |
//! | register, renew and remove an instance | [`register`], [`renew`], [`remove`] | Clients need no session. [`find`] returns the path of an instance given by ID. [`renewable`] is sufficient for most heartbeats |
//! | update health checks | [`change_checks`], [`report`] | |
//! | override an instance's values | [`set_status`], [`set_values`] | |
//! | list services | [`Catalogue`], [`Projection`], [`Registered`] | A projection defines how the protocol represents an instance, and maintains its data about all services. The catalogue keeps itself in sync with the tree, so only changes are parsed. It returns one service as an [`IndexedService`], and all of them as a [`ServiceIndex`] |
//! | wait for changes | `ChangeSubscriber` | Drains wait for all of a service's subscribers, and operators can see them |
//! | tell a client what it has missed | `ServiceSubscriber`, [`Selection`], [`ServiceView`] | |
//! | write other znodes | [`change`] | |
//! | close streams and sessions | [`Login`], `check_may_close` | A stream ends when its client's credentials do. A session can belong to another client |
//!
//! | folder | task |
//! |---|---|
//! | `auth` | identifies the sender of a request |
//! | `registration` | registration of instances by their providers |
//! | `discovery` | the services as clients see them, and subscriptions to their changes |
//! | `keys` | etcd keys, Consul keys and Nacos entries as one collection, for the HTTP API |
//! | `locks` | the locks of the HTTP API, which are queues of ephemeral znodes |
//! | `admin` | operator actions on instances |
//! | `incidents` | the health of all services, and the leader's task that reports incidents |
//!
//! The instance that clients see is computed in one place:
//! [`effective`](roost_core::registry::effective()) applies operator overrides to the registered
//! values, and takes check results into account.
//!
//! All functions take and return plain values. Reads take a tree, so that an entire response
//! reflects a single zxid. This module does not depend on any protocol.

pub(crate) mod admin;
pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod discovery;
pub(crate) mod error;
pub(crate) mod incidents;
pub(crate) mod keys;
pub(crate) mod locks;
pub(crate) mod registration;
pub(crate) mod stored_response;
pub(crate) mod write;

pub(crate) use admin::{check_may_close, has_override_reason, set_status, set_values};
pub(crate) use auth::{Caller, Login};
pub(crate) use discovery::{
    Catalogue, ChangeSubscriber, IndexedService, PackedLabels, Projection, Registered, Selection,
    ServiceIndex, ServiceSubscriber, ServiceView,
};
pub(crate) use error::ServiceError;
pub(crate) use registration::{change_checks, find, register, remove, renew, renewable, report};
pub(crate) use write::change;
