//! The channels that openraft uses in a node: tokio channels with boxed messages.
//!
//! tokio preallocates 32 to 128 message slots per channel, and openraft's messages are hundreds of bytes
//! each. A replica has several channels, and most replicas are idle.

use openraft_rt::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, OptionalSend, SendError, TryRecvError};
use tokio::sync::mpsc;

/// Creates the channels.
#[derive(Debug)]
pub struct BoxedChannel;

/// The sending end.
#[derive(Debug)]
pub struct Sender<T>(mpsc::Sender<Box<T>>);

/// A sending end that does not keep the channel open.
#[derive(Debug)]
pub struct WeakSender<T>(mpsc::WeakSender<Box<T>>);

/// The receiving end.
#[derive(Debug)]
pub struct Receiver<T>(mpsc::Receiver<Box<T>>);

impl Mpsc for BoxedChannel {
    type Sender<T: OptionalSend> = Sender<T>;
    type Receiver<T: OptionalSend> = Receiver<T>;
    type WeakSender<T: OptionalSend> = WeakSender<T>;

    fn channel<T: OptionalSend>(buffer: usize) -> (Sender<T>, Receiver<T>) {
        let (sender, receiver) = mpsc::channel(buffer);
        (Sender(sender), Receiver(receiver))
    }
}

impl<T: OptionalSend> MpscSender<BoxedChannel, T> for Sender<T> {
    fn send(&self, message: T) -> impl Future<Output = Result<(), SendError<T>>> + OptionalSend {
        // Box the message before creating the future, or the task that contains the future would also reserve
        // space for it.
        let message = Box::new(message);
        async move { self.0.send(message).await.map_err(|closed| SendError(*closed.0)) }
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(self.0.downgrade())
    }
}

impl<T: OptionalSend> MpscWeakSender<BoxedChannel, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        self.0.upgrade().map(Sender)
    }
}

impl<T: OptionalSend> MpscReceiver<T> for Receiver<T> {
    async fn recv(&mut self) -> Option<T> {
        self.0.recv().await.map(|message| *message)
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        match self.0.try_recv() {
            Ok(message) => Ok(*message),
            Err(mpsc::error::TryRecvError::Empty) => Err(TryRecvError::Empty),
            Err(mpsc::error::TryRecvError::Disconnected) => Err(TryRecvError::Disconnected),
        }
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Sender(self.0.clone())
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        WeakSender(self.0.clone())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn channel_is_bounded_and_closes_with_its_last_sender() {
        let (sender, mut receiver) = BoxedChannel::channel(1);
        assert!(matches!(receiver.try_recv(), Err(TryRecvError::Empty)));
        sender.send(1).await.unwrap();
        assert!(sender.send(2).now_or_never().is_none());
        let weak = sender.downgrade();
        drop(sender);
        assert!(weak.upgrade().is_none());
        assert_eq!(receiver.recv().await, Some(1));
        assert!(matches!(receiver.try_recv(), Err(TryRecvError::Disconnected)));
    }

    #[tokio::test]
    async fn message_without_a_receiver_is_returned() {
        let (sender, _) = BoxedChannel::channel(1);
        assert_eq!(sender.send(7).await.unwrap_err().0, 7);
    }
}
