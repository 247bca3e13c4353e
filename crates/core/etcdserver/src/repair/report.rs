//! What a member reports about itself to its peers.

use std::fmt;

use planted::Fault;

use super::compare::DatabaseReport;
use super::quarantine::Health;
use crate::read::Published;

/// Counters that advance with changes that no revision or hash of the keys shows.
#[derive(Clone, Copy, Debug, Default)]
pub struct Position {
    /// The index of the last applied entry. It starts anew in a restored cluster.
    pub applied_index: u64,
    /// The revision of the users and roles. A restore keeps it.
    pub auth_revision: u64,
}

impl Position {
    /// The position of a published state.
    pub fn of(store: &Published) -> Position {
        Position { applied_index: store.applied, auth_revision: store.auth.revision() }
    }

    /// The inverse of `to_string`.
    pub fn parse(text: &str) -> Option<Position> {
        let (index, revision) = text.split_once(' ')?;
        Some(Position { applied_index: index.parse().ok()?, auth_revision: revision.parse().ok()? })
    }

    /// Whether a member at this position lacks changes that one at the other has.
    pub fn is_behind(self, other: Position) -> bool {
        self.applied_index < other.applied_index
            || (self.auth_revision < other.auth_revision && !Fault::UsersUnproven.is_on())
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.applied_index, self.auth_revision)
    }
}

/// What a member reports about itself.
#[derive(Clone, Copy, Debug)]
pub struct Report {
    /// Its health.
    pub health: Health,
    /// Its database, if it has one and its release reports that.
    pub database: Option<DatabaseReport>,
    /// Its position, if its release reports that.
    pub position: Option<Position>,
    /// Whether its release and its flags let it send its database.
    pub can_send: bool,
}
