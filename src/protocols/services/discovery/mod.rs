//! The services as clients see them, and subscriptions to their changes.
//!
//! | file | task |
//! |---|---|
//! | `catalogue` | caches a protocol's view of the services for all of its clients. `projection` defines the view, `index` keeps it in sync with the tree, `recent` shares a lookup among clients, and `names` looks up names ignoring case |
//! | `subscriber` | lets clients subscribe to changes |
//! | `access` | detects changes of permissions that affect what a subscriber sees |
//! | `grants` | which grants a client needs for the lists of a service |
//! | `freshness` | decides whether this node's state is recent enough for a client |
//! | `view` | one service at one zxid. No module outside this folder parses registrations |
//! | `other_layouts` | presents the instances of other layouts as native znodes |
//! | `instances` | a service's instances, each with its registrations in all layouts. `addresses` keeps track of them incrementally |
//! | `consul_ids` | tells apart the Consul instances that share an address |
//! | `dubbo_filter` | keeps an application's Dubbo ports out of other registries' lists |
//! | `labels` | bounds the memory for the labels of parsed instances |
//! | `selection` | the service that a client requests, and which of its instances |
//! | `list`, `delta` | the list of service names, and the changes to one service |

pub(crate) mod access;
mod addresses;
mod catalogue;
mod consul_ids;
pub(crate) mod delta;
mod dubbo_filter;
pub(crate) mod freshness;
mod grants;
mod index;
mod instances;
mod labels;
pub(crate) mod list;
mod names;
mod other_layouts;
mod projection;
mod recent;
mod selection;
mod subscriber;
pub(crate) mod view;

pub(crate) use addresses::RegisteredAddresses;
pub(crate) use catalogue::{Catalogue, retain_index};
pub(crate) use dubbo_filter::{DubboFilter, DubboPort, Standing};
pub(crate) use index::{IndexedService, ServiceIndex};
pub(crate) use instances::Registered;
pub(crate) use labels::{LabelBudget, PackedLabels};
pub(crate) use other_layouts::OtherLayouts;
pub(crate) use projection::Projection;
pub(crate) use selection::{Selection, parse_label};
pub(crate) use subscriber::{ChangeSubscriber, ServiceSubscriber, layout_watch};
pub(crate) use view::ServiceView;
