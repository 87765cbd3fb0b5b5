//! Tests that compare subscriptions and watches with simple models.

mod model;
mod watches;
