//! Users, roles and permissions: the replicated state, and the access decisions that follow from it.
//!
//! Every decision is a pure function of state, caller and request. It gives the same answer when a request
//! arrives at any member, when its entry is applied, and in a test. Tokens are not replicated state and do
//! not live here.

pub(crate) mod intervals;
pub(crate) mod names;
pub mod perm;
pub mod store;
#[cfg(test)]
mod tests;

pub use perm::{Access, Caller, Need, ROOT};
pub use store::{AuthState, AuthStore};

/// A change that applied entries make to the tokens that members keep in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenChange {
    /// A simple token was issued.
    Assigned {
        /// The token. The part after the dot is the index of the entry before its own.
        token: String,
        /// Its user.
        user: String,
        /// The hash of that user's password at this entry.
        password: bytes::Bytes,
    },
    /// All tokens of this user are void, because the password was changed or the user was deleted.
    UserInvalidated(String),
    /// Auth was enabled: tokens are checked from now on.
    Enabled,
    /// Auth was disabled: all tokens are void.
    Disabled,
}
