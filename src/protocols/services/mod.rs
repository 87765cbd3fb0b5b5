//! The rules of the registry that all protocols for services share. A protocol uses at most 12 of these names, which `tests/tidy.rs` counts:
//!
//! | to | it uses | |
//! |---|---|---|
//! | know who asks | [`Caller`] | [`Caller::log_in`] takes the client of the connection and its credentials, which `http_server` reads |
//! | refuse a request | [`ServiceError`] | Its `reason().cause` is a `Code` or an `Error`, by which the protocol chooses an answer |
//! | register an instance, keep it alive and remove it | [`register`], [`renew`], [`remove`] | Clients need no session. If they name an instance by its id, [`find`] returns its path. [`renewable`] is enough for most heartbeats |
//! | take reports about checks | [`change_checks`], [`report`] | |
//! | pass on what operators say about an instance | [`set_status`], [`set_values`] | |
//! | show services | [`Catalogue`], [`Projection`], [`Registered`] | A projection says how the protocol shows an instance, and keeps what it needs of all. The catalogue follows the tree by itself, so only what has changed is read. It returns all services as a [`ServiceIndex`] |
//! | wait for changes | [`Follower`] | Drains wait for all clients that follow a service, and operators see them |
//! | say what a client has missed | [`ServiceFollower`], [`Selection`], [`ServiceView`] | |
//! | write other znodes | [`change`] | |
//! | end streams and sessions | [`Login`], [`check_endable`] | A stream ends with the login of its client. A session can belong to another client |
//!
//! | folder | task |
//! |---|---|
//! | `who` | who sends a request |
//! | `offer` | registrations: what programs say about their instances |
//! | `follow` | services as clients see them, and their changes |
//! | `operate` | what operators do with instances, and how all services are |
//!
//! What the registry shows of an instance is made in one place: [`effective`](crate::registry::effective()) lays the words of operators over
//! those of the program, and takes the results of checks into account.
//!
//! Everything takes and returns values. Reads take a tree, so that everything in an answer belongs to one zxid. This module knows no protocol.

pub(crate) mod error;
pub(crate) mod follow;
pub(crate) mod offer;
pub(crate) mod operate;
pub(crate) mod who;
pub(crate) mod write;

pub(crate) use error::ServiceError;
pub(crate) use follow::{
    Catalogue, Follower, Projection, Registered, Selection, ServiceFollower, ServiceIndex,
    ServiceView,
};
pub(crate) use offer::{change_checks, find, register, remove, renew, renewable, report};
pub(crate) use operate::{check_endable, set_status, set_values};
pub(crate) use who::{Caller, Login};
pub(crate) use write::change;
