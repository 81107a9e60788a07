//! Passing calls to the driver, one by one or in batches.
//!
//! A *token* identifies a pending call in the driver's answer. An *outbox* collects the calls of the tasks that run in
//! one turn of the event loop, so that the driver is woken once for all.

use pyo3::prelude::*;

use super::DriverHandle;
use crate::app_channel::{AppChannel, Proposal, Request, Token};
use crate::bridge::asyncio::wakeups::Wakeups;
use crate::bridge::calls::outbox::OutboxAction;
use crate::bridge::calls::pending::{Call, Waiter};
use crate::hints::FutureOf;
use crate::interrupts;
use crate::once::intern;

#[pymethods]
impl DriverHandle {
    /// Send the batched proposals to the driver. Called by the event loop after the tasks that may add to the batch.
    fn _flush(&self) -> PyResult<()> {
        self.check_owner()?;
        self.flush();
        Ok(())
    }

    /// Passes `value` to Rust and back through pyo3-async-runtimes, to compare that with `propose` of the echo driver.
    #[cfg(feature = "echo")]
    fn _echo_on_runtime<'py>(&self, py: Python<'py>, value: &[u8]) -> PyResult<Bound<'py, PyAny>> {
        crate::bridge::asyncio::tokio_runtime::echo(py, value.len())
    }
}

impl DriverHandle {
    /// Creates the future of a call, and passes the call's token to `send`.
    pub(crate) fn call<'py, T>(
        &self,
        py: Python<'py>,
        call: Call,
        send: impl FnOnce(Token),
    ) -> PyResult<FutureOf<'py, T>> {
        let future = self.futures.create(py)?;
        let token = self.state.lock().calls.waiters.insert(Waiter::Call(future.clone().unbind(), call));
        send(token);
        Ok(future.into())
    }

    /// Sends a proposal together with those of other tasks.
    pub(crate) fn send_in_batch(slf: &Bound<'_, Self>, app_channel: &AppChannel, proposal: Proposal) -> PyResult<()> {
        let action = slf.get().state.lock().outbox.put(proposal);
        Self::run_outbox_action(slf, app_channel, action)
    }

    /// Does what the outbox of proposals has asked for. The state must not be locked.
    #[inline]
    pub(super) fn run_outbox_action(
        slf: &Bound<'_, Self>,
        app_channel: &AppChannel,
        action: OutboxAction<Proposal>,
    ) -> PyResult<()> {
        match action {
            OutboxAction::Wait => (),
            OutboxAction::Schedule => slf.get().schedule_flush(slf)?,
            OutboxAction::Send(proposal) => app_channel.inbox.propose(proposal),
            OutboxAction::SendAll(proposals) => app_channel.inbox.propose_many(proposals),
        }
        Ok(())
    }

    /// Sends a read together with those of other tasks, and returns its `TaskFuture` and its token.
    pub(super) fn send_read<'py>(
        slf: &Bound<'py, Self>,
        app_channel: &AppChannel,
        call: Call,
        request: impl FnOnce(Token) -> Request,
    ) -> PyResult<(Bound<'py, PyAny>, Token)> {
        let this = slf.get();
        let future = this.futures.create_for_task(slf.py())?;
        let (token, next) = {
            let mut state = this.state.lock();
            let token = state.calls.waiters.insert(Waiter::Call(future.clone().unbind(), call));
            (token, state.read_outbox.put(request(token)))
        };
        match next {
            OutboxAction::Wait => (),
            OutboxAction::Schedule => this.schedule_flush(slf)?,
            OutboxAction::Send(read) => app_channel.inbox.request(read),
            OutboxAction::SendAll(reads) => app_channel.inbox.request_many(reads),
        }
        Ok((future, token))
    }

    /// Makes the loop call `_flush` after all callbacks that are ready now. If that cannot be scheduled, it flushes at
    /// once, so that no call is left in an outbox. Returns only KeyboardInterrupt and SystemExit.
    pub(crate) fn schedule_flush(&self, this: &Bound<'_, Self>) -> PyResult<()> {
        let py = this.py();
        interrupts::scope(|| {
            let flush = this.getattr(intern!(py, "_flush"));
            if flush.and_then(|flush| Wakeups::call_soon(self.futures.wakeups(py), flush.unbind())).is_err() {
                self.flush();
            }
            Ok(())
        })
    }

    /// Sends the driver all that both outboxes have collected.
    pub(crate) fn flush(&self) {
        let proposals = self.state.lock().outbox.flush();
        let reads = self.state.lock().read_outbox.flush();
        let Some(app_channel) = self.app_channel.get() else { return };
        if !proposals.is_empty() {
            app_channel.inbox.propose_many(proposals);
        }
        if !reads.is_empty() {
            app_channel.inbox.request_many(reads);
        }
    }
}
