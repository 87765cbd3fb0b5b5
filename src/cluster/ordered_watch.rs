//! A watch channel with a deterministic wake-up order.
//!
//! This works like tokio's watch channel, but wakes tasks in the order in which they started
//! waiting. tokio wakes them in random order, which would make it impossible to replay a whole-node
//! simulation from its seed. Only the latest value is kept, so receivers can miss intermediate
//! values.

use std::sync::Arc;

use tokio::sync::{Notify, watch};

/// All senders were dropped, so the value will never change again.
pub use tokio::sync::watch::error::RecvError as Gone;

/// The sending half of the channel. Clones update the same value.
pub struct Sender<T> {
    // Must be dropped before `notifier`, so that the woken receivers see a closed channel.
    values: watch::Sender<T>,
    notifier: Notifier,
}

/// The receiving half of the channel. A clone inherits which value the original has seen.
pub struct Receiver<T> {
    values: watch::Receiver<T>,
    changed: Arc<Notify>,
}

/// Wakes the waiting receivers, including when it is dropped.
#[derive(Clone)]
struct Notifier(Arc<Notify>);

impl Drop for Notifier {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

/// Creates a channel. The initial `value` counts as already seen.
pub fn channel<T>(value: T) -> (Sender<T>, Receiver<T>) {
    let (values, receiver) = watch::channel(value);
    let changed = Arc::new(Notify::new());
    (Sender { values, notifier: Notifier(changed.clone()) }, Receiver { values: receiver, changed })
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Sender<T> {
        Sender { values: self.values.clone(), notifier: self.notifier.clone() }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Receiver<T> {
        Receiver { values: self.values.clone(), changed: self.changed.clone() }
    }
}

impl<T> Sender<T> {
    /// Sets the value. Fails, and gives `value` back, if there are no receivers.
    pub fn send(&self, value: T) -> Result<(), T> {
        self.values.send(value).map_err(|err| err.0)?;
        self.notifier.0.notify_waiters();
        Ok(())
    }

    /// Sets the value, even if there are no receivers.
    pub fn set(&self, value: T) {
        self.values.send_replace(value);
        self.notifier.0.notify_waiters();
    }

    /// Modifies the value in place, and notifies receivers if `modify` returns `true`. Returns the
    /// result of `modify`.
    pub fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let modified = self.values.send_if_modified(modify);
        if modified {
            self.notifier.0.notify_waiters();
        }
        modified
    }

    /// Borrows the current value. Senders block while the borrow is held.
    pub fn borrow(&self) -> watch::Ref<'_, T> {
        self.values.borrow()
    }

    /// Creates a receiver for which the current value counts as already seen.
    pub fn subscribe(&self) -> Receiver<T> {
        Receiver { values: self.values.subscribe(), changed: self.notifier.0.clone() }
    }
}

impl<T> Receiver<T> {
    /// Borrows the current value. Senders block while the borrow is held.
    pub fn borrow(&self) -> watch::Ref<'_, T> {
        self.values.borrow()
    }

    /// Borrows the current value and marks it as seen.
    pub fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        self.values.borrow_and_update()
    }

    /// Waits for an unseen value and marks it as seen. Cancel safe.
    pub async fn changed(&mut self) -> Result<(), Gone> {
        loop {
            // Register before checking, so that a change right after the check is not missed.
            let changed = self.changed.notified();
            if !matches!(self.values.has_changed(), Ok(false)) {
                // Completes immediately: either there is a new value or the channel is closed.
                return self.values.changed().await;
            }
            changed.await;
        }
    }

    /// Waits until the value satisfies `predicate`, and marks it as seen. Cancel safe.
    pub async fn wait_for(&mut self, predicate: impl Fn(&T) -> bool) -> Result<(), Gone> {
        while !predicate(&self.values.borrow_and_update()) {
            self.changed().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::channel;

    #[tokio::test]
    async fn waiters_are_woken_in_fifo_order() {
        let (sender, receiver) = channel(0);
        let woken = Arc::new(Mutex::new(Vec::new()));
        let waiting: Vec<_> = (0..50)
            .map(|index| {
                let mut receiver = receiver.clone();
                let woken = woken.clone();
                tokio::spawn(async move {
                    receiver.changed().await.unwrap();
                    woken.lock().push(index);
                })
            })
            .collect();
        tokio::task::yield_now().await;

        sender.set(1);
        for task in waiting {
            task.await.unwrap();
        }
        assert_eq!(*woken.lock(), (0..50).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn receivers_see_the_last_value_before_the_channel_closes() {
        let (sender, mut receiver) = channel(0);
        let other = sender.clone();
        let mut waiting = receiver.clone();
        let waiter = tokio::spawn(async move { waiting.wait_for(|value| *value == 9).await });
        tokio::task::yield_now().await;

        other.set(1);
        drop(other);
        drop(sender);

        assert!(receiver.changed().await.is_ok());
        assert_eq!(*receiver.borrow(), 1);
        assert!(receiver.changed().await.is_err());
        assert!(waiter.await.unwrap().is_err(), "the waiting task is woken");
    }
}
