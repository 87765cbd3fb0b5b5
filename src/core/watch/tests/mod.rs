//! Tests that compare subscriptions and watches with simple models.

mod logs;
mod model;
mod watches;
