//! Automatic repair of a member whose files are corrupt.

pub mod archive;
