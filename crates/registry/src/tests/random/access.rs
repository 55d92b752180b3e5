//! Generates every command about users and roles, with all options.

use z4_access::{
    AccessCommand, GrantTarget, PasswordHash, Quota, Role, RoleScope, StoredToken, User, VerbSet,
};
use z4_random::{TestCase, VariantGenerators, variants};
use z4_types::Millis;

use super::values::{number, text};

pub(super) const ACCESS: VariantGenerators<AccessCommand, ()> = variants!(AccessCommand, |case, none| {
    2 CreateUser => AccessCommand::CreateUser {
        name: user(case),
        user: User {
            roles: case.up_to(2, |case| (role(case), scope(case))),
            tokens: case.up_to(3, token),
            password: case.maybe(3, password),
            quota: case.maybe(3, quota).unwrap_or_default(),
        },
    },
    1 RemoveUser => AccessCommand::RemoveUser { name: user(case) },
    2 GrantRole => AccessCommand::GrantRole { user: user(case), role: role(case), scope: scope(case) },
    1 RevokeRole => AccessCommand::RevokeRole { user: user(case), role: role(case) },
    1 AddToken => AccessCommand::AddToken { user: user(case), token: token(case) },
    1 RevokeToken => AccessCommand::RevokeToken { user: user(case), id: token(case).id() },
    1 SetPassword => AccessCommand::SetPassword { user: user(case), password: case.maybe(2, password) },
    1 SetQuota => AccessCommand::SetQuota { user: user(case), quota: quota(case) },
    2 CreateRole => AccessCommand::CreateRole { name: role(case), role: Role { grants: case.up_to(2, grant) } },
    1 RemoveRole => AccessCommand::RemoveRole { name: role(case) },
    2 SetGrant => {
        let (target, verbs) = grant(case);
        AccessCommand::SetGrant { role: role(case), target, verbs }
    },
    1 NoteUses => AccessCommand::NoteUses { uses: case.up_to(2, |case| (token(case).number(), Millis(number(case)))) },
    1 WrapKeys => AccessCommand::WrapKeys { keys: case.up_to(2, |case| ((number(case), number(case)), bytes(case))) },
});

const TARGETS: VariantGenerators<GrantTarget, ()> = variants!(GrantTarget, |case, none| {
    2 Queues => GrantTarget::Queues(text(case, &["*", "mail/*", "mail", "m*l"])),
    2 Keys => GrantTarget::Keys { key: bytes(case), end: bytes(case) },
    1 Shards => GrantTarget::Shards(text(case, &["*", "locks"])),
    1 Cluster => GrantTarget::Cluster,
});

fn user(case: &mut TestCase) -> String {
    text(case, &["ann", "bob"])
}

fn role(case: &mut TestCase) -> String {
    text(case, &["mailer", "mailer", "admin", "viewer"])
}

fn bytes(case: &mut TestCase) -> Vec<u8> {
    case.up_to(2, |case| case.pick(&[b'a', 0, 255]))
}

fn scope(case: &mut TestCase) -> RoleScope {
    RoleScope { targets: case.up_to(2, |case| TARGETS.draw(case, &())) }
}

fn grant(case: &mut TestCase) -> (GrantTarget, VerbSet) {
    let target = TARGETS.draw(case, &());
    let verbs = case.maybe(3, |case| VerbSet(number(case) as u32)).unwrap_or(target.realm().verbs());
    (target, verbs)
}

fn token(case: &mut TestCase) -> StoredToken {
    StoredToken {
        sha256: vec![case.pick(&[1, 2, 3]); case.weighted(&[(10, 32), (1, 3), (1, 0)])],
        sha1: bytes(case),
        created_at: Millis(number(case)),
        expires_at: case.maybe(3, number).map(Millis),
        sealed: case.maybe(3, bytes),
    }
}

fn password(case: &mut TestCase) -> PasswordHash {
    PasswordHash { salt: bytes(case), iterations: number(case) as u32, token: token(case) }
}

fn quota(case: &mut TestCase) -> Quota {
    Quota {
        pushes_per_second: number(case),
        tasks: number(case),
        bytes: number(case),
        connections: number(case),
    }
}
