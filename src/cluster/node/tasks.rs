//! Spawning of the node's background tasks, all of which exit when the node stops.

use std::panic::AssertUnwindSafe;

use futures::FutureExt;

use roost_net::threads::{BoxedTask, boxed};

use super::Node;

impl Node {
    /// Wraps a task that the node cannot run without. If the task exits before the node stops,
    /// [`Node::fatal`] reports its `name`.
    pub(super) fn wrap_essential(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> BoxedTask {
        let node = self.clone();
        boxed(async move {
            // Treat a panic like any other early exit.
            drop(AssertUnwindSafe(work).catch_unwind().await);
            if !node.inner.stop.is_cancelled() {
                // Keep only the first name, because other tasks may exit as a consequence.
                let _ = node.inner.failed_task.set(name);
            }
        })
    }

    /// Spawns an essential task that is cancelled when the node stops.
    pub(super) fn spawn_essential(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn(self.wrap_essential(name, work));
    }

    /// Spawns a task that is cancelled when the node stops. A task that outlived the node would
    /// keep the store open, and the next start would have to rewrite it.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(boxed(task));
    }

    fn spawn_boxed(&self, task: BoxedTask) {
        let stop = self.inner.stop.clone();
        self.inner.tasks.spawn(boxed(async move {
            stop.run_until_cancelled(task).await;
        }));
    }
}

#[cfg(test)]
mod tests {
    use roost_net::testing::PollDeadline;

    use super::*;

    #[tokio::test]
    async fn essential_task_exit_is_reported_unless_node_is_stopping() {
        for (is_stopped, panics) in [(false, false), (false, true), (true, false)] {
            let node = Node::in_memory().await;
            if is_stopped {
                node.inner.stop.cancel();
            }

            node.spawn_essential("the work", async move { assert!(!panics, "as it has to") });
            let deadline = PollDeadline::start();
            while !is_stopped && node.inner.failed_task.get().is_none() {
                deadline.check();
                tokio::task::yield_now().await;
            }

            node.stop().await;
            assert_eq!(node.inner.failed_task.get().is_some(), !is_stopped, "{panics}");
        }
    }
}
