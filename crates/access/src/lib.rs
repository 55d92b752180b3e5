//! Users, roles, and what they allow. One table serves all doors.
//!
//! A [`Role`] allows [`Verb`]s on [`Target`]s, such as pushing to the queues `mail/*`. It cannot forbid anything. A
//! [`User`] has roles, and each of them can be limited to a [`Scope`]. So the built-in role `producer`, which may push
//! to all queues, is enough for every service:
//!
//! ```
//! use z4_access::{Access, Command, Resource, Scope, Target, User, Verb};
//!
//! let scope = Scope { targets: [Target::Queues("mail/*".into())].into() };
//! let user = User { roles: [("producer".into(), scope)].into(), ..User::default() };
//! let mut access = Access::default();
//! access.apply(&Command::CreateUser { name: "web".into(), user: user.clone() })?;
//!
//! let rights = access.rights(&user);
//! assert!(rights.allows(Verb::Push, Resource::Queue("mail/eu")));
//! assert!(!rights.allows(Verb::Push, Resource::Queue("mailbox")));
//! # Ok::<(), z4_access::Refusal>(())
//! ```
//!
//! # Not here
//! - Cryptography. The table has digests of tokens, and `z4-service` computes them.
//! - Storing the table: it is a part of the registry.
//!
//! Sources: ADR-0031.

mod command;
mod names;
mod rights;
mod stored_texts;
mod table;
mod target;
#[cfg(test)]
mod tests;
mod verb;

pub use command::{Command, Refusal, is_name};
pub use names::Names;
pub use rights::{Resource, Rights};
pub use table::{Access, BUILT_IN_ROLES, Password, Quota, Role, Scope, Token, User, WrappedKeys};
pub use target::{Realm, Target};
pub use verb::{Verb, Verbs};
