//! The rule for shares and reserves, for every pool.

use std::pin::pin;
use std::task::{Context, Waker};

use super::*;
use crate::{ResourcePools, SizeLimits};

fn user(user: u64) -> PoolClaim {
    PoolClaim { user, is_admin: false, purpose: ClaimPurpose::Other }
}

/// Takes all that the claim can get.
fn fill(pool: &ResourcePool, claim: PoolClaim) -> PoolPermit {
    let mut held = pool.nothing(claim);
    for bit in (0..40).rev() {
        while held.grow(1 << bit).is_ok() {}
    }
    held
}

#[test]
fn p18_one_user_leaves_room_in_every_pool_and_many_leave_the_reserves() {
    let pools = ResourcePools::new(&SizeLimits::default());
    for &kind in PoolKind::ALL {
        let pool = &pools[kind];
        let greedy = fill(pool, user(1).to(ClaimPurpose::Ack));
        assert!(greedy.amount() >= pool.size() / 2, "{kind:?}");
        assert!(pool.take(user(2), 1).is_ok(), "{kind:?}");
        drop(greedy);

        let crowd: Vec<_> = (1..100).map(|number| fill(pool, user(number))).collect();
        let admin = PoolClaim { is_admin: true, ..user(100) };
        let refusal = pool.take(admin.to(ClaimPurpose::Load), 1).expect_err("the common part is full");
        assert!(refusal.message.contains(kind.name()), "{refusal}");
        assert!(pool.take(user(1).to(ClaimPurpose::Ack), 1).is_ok(), "{kind:?}");
        assert!(pool.take(admin, 1).is_ok(), "{kind:?}");

        drop(crowd);
        assert_eq!((pool.used(), pool.largest_user()), (0, None), "nobody is remembered");
        assert_eq!(fill(pool, PoolClaim::NO_USER.to(ClaimPurpose::Load)).amount(), pool.size());
    }
}

#[test]
fn p18_an_overdraft_stops_only_its_own_user() {
    let pools = ResourcePools::new(&SizeLimits::default());
    for &kind in PoolKind::ALL {
        let pool = &pools[kind];
        let mut greedy = fill(pool, user(1));
        let left_for_another = fill(pool, user(2)).amount();
        greedy.force(3 * pool.size());
        assert!(!pool.has_room(user(1), 1), "{kind:?}");
        assert_eq!(fill(pool, user(2)).amount(), left_for_another, "{kind:?}");

        drop(greedy);
        assert!(pool.state.lock().parts.iter().all(|part| part.overdraft == 0), "{kind:?}");
    }
}

#[test]
fn a_turn_goes_to_the_user_who_holds_least() {
    let pool = ResourcePool::new(PoolKind::SqlThreads, 4);
    let context = &mut Context::from_waker(Waker::noop());
    let mut all = fill(&pool, PoolClaim::NO_USER.to(ClaimPurpose::Load));
    let mut early = pin!(pool.turn(PoolClaim::NO_USER));
    let mut gone = Box::pin(pool.turn(user(1)));
    let mut late = pin!(pool.turn(user(2)));
    assert!(early.as_mut().poll(context).is_pending());
    assert!(gone.as_mut().poll(context).is_pending());
    assert!(late.as_mut().poll(context).is_pending());

    drop(gone);
    all.shrink(1);
    assert!(early.as_mut().poll(context).is_pending());
    assert!(late.poll(context).is_ready());
    assert!(early.poll(context).is_ready(), "the place was given back");
    assert!(pool.state.lock().waiting.is_empty());
}

#[test]
fn one_user_can_run_a_large_fleet_on_a_large_host() {
    let pools = ResourcePools::new(&SizeLimits::default().with_memory(10 << 30));
    for kind in [PoolKind::Connections, PoolKind::Streams, PoolKind::Consumers] {
        assert!(fill(&pools[kind], user(1)).amount() >= 20_000, "{kind:?}");
    }
}
