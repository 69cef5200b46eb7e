//! Decides which waiting requests fail when this member falls sick. A request fails only if its client retries it on
//! another member. All others keep waiting, as in Go etcd.

use super::Engine;

tokio::task_local! {
    static MOVABLE: ();
}

/// Runs a call whose client repeats it after [`crate::grpc_status::SICK`]. It must have at most one step with an effect.
pub fn movable<F: Future>(call: F) -> impl Future<Output = F::Output> {
    MOVABLE.scope((), call)
}

pub(super) fn is_movable() -> bool {
    MOVABLE.try_with(|()| ()).is_ok()
}

impl Engine {
    /// Returns whether this member is sick while others serve.
    pub fn sends_clients_away(&self) -> bool {
        self.leadership.sickness().is_some_and(|sickness| sickness.others_serve)
    }

    /// Waits until [`Engine::sends_clients_away`] returns `expected`.
    pub async fn wait_sends_clients_away(&self, expected: bool) {
        let mut changes = self.leadership.subscribe_sickness();
        // The member owns the sender, so the wait cannot fail.
        let _ = changes.wait_for(|now| now.is_some_and(|sickness| sickness.others_serve) == expected).await;
    }

    /// Waits until this member begins to send its clients away. A call that was admitted during a sickness stays.
    pub async fn wait_falls_sick(&self) {
        self.wait_sends_clients_away(false).await;
        self.wait_sends_clients_away(true).await;
    }

    /// Waits until the current call should go to another member. Never returns unless it is [`movable`].
    pub async fn wait_call_moves(&self) {
        if is_movable() { self.wait_falls_sick().await } else { std::future::pending().await }
    }
}
