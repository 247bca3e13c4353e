//! What threads say to each other: plain data, and the queue that carries it.

mod answer;
mod input;
mod mailbox;
mod order;

pub(crate) use answer::{CallStats, Done, Mail, SlowCall};
pub(crate) use input::MemberInput;
pub(crate) use mailbox::{TaskMailbox, ThreadMailbox};
pub(crate) use order::{Admission, CONNECTIONS_MAX, Door, Order, Pipe, Pipes, What};
