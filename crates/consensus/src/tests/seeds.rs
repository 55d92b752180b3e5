//! Random clusters.

use super::world::{Network, World};

/// How often each situation was reached, to notice a scenario that no longer tests anything.
#[derive(Debug, Default)]
struct Reached {
    elections: u64,
    votes: u64,
    reads: u64,
    snapshots: u64,
    commits: u64,
    /// How many of the random runs had five voters, and how many had a joint change.
    grown: u64,
    joint: u64,
}

impl Reached {
    fn add(&mut self, other: &Self) {
        self.elections += other.elections;
        self.votes += other.votes;
        self.reads += other.reads;
        self.snapshots += other.snapshots;
        self.commits += other.commits;
        self.grown += other.grown;
        self.joint += other.joint;
    }
}

/// Runs a random test with this seed: the cluster grows and shrinks under faults, then the faults end and all
/// replicas must agree.
fn run(seed: u64) -> Reached {
    let mut world = World::new(seed, 5, &[1]);
    let ids: Vec<u64> = (1..=5).collect();
    world.network = Network {
        loss: world.rng.pick(&[0, 2, 10, 25]),
        repeat: world.rng.pick(&[0, 5, 20]),
        delay: world.rng.pick(&[0, 1, 4, 12]),
    };
    let crash = world.rng.pick(&[0, 1, 3, 8]);
    let impatience = world.rng.pick(&[0, 1, 6]);
    let mend = world.rng.pick(&[3, 8]);
    // Clocks run at different speeds, so that a slow leader does not notice that it was replaced.
    let clocks: Vec<u64> = ids.iter().map(|_| world.rng.pick(&[20, 80, 100])).collect();
    let slow_disk = world.rng.chance(40);
    // A removed replica never returns under its id, so a shrinking shard keeps some of its replicas.
    let survivor = 1 + world.rng.below(5);
    let stages: [&[u64]; 4] = [&[1], &[1, 2, 3], &[1, 2, 3, 4, 5], &[1, 3, survivor]];
    let mut wanted = stages[0].to_vec();
    for round in 0..320 {
        if round % 80 == 0 {
            wanted = stages[round / 80].to_vec();
            wanted.sort_unstable();
            wanted.dedup();
        }
        world.now += 1;
        for &id in &ids {
            if !world.is_up(id) {
                if world.rng.chance(25) {
                    world.start(id);
                }
                continue;
            }
            if world.rng.chance(crash) {
                let kept = world.rng.below(world.unsynced(id) + 1);
                let half = world.rng.chance(50);
                world.crash(id, usize::try_from(kept).expect("small"), half);
                continue;
            }
            if world.rng.chance(clocks[usize::try_from(id - 1).expect("small")]) {
                world.call(id, crate::Node::tick);
            }
            let may_sync = !slow_disk || world.rng.chance(30);
            if may_sync && world.rng.chance(80) {
                let count = 1 + world.rng.below(3);
                world.sync(id, count);
            }
            if world.rng.chance(60) {
                let count = 1 + world.rng.below(4);
                world.apply(id, count);
            }
            if world.rng.chance(4) {
                let cut = world.rng.chance(60);
                world.checkpoint(id, cut);
            }
            if world.rng.chance(25) {
                world.propose(id);
            }
            if world.rng.chance(30) {
                world.read(id);
            }
            if world.rng.chance(30) {
                let wanted = wanted.clone();
                world.steer(id, &wanted);
            }
            if world.rng.chance(impatience) {
                let to = world.rng.pick(&ids);
                world.call(id, |node| node.transfer_leader(to).is_ok());
                world.call(to, |node| node.campaign());
            }
        }
        disturb(&mut world, &ids, mend);
        world.deliver();
    }
    let calm = if world.rng.chance(50) { vec![survivor] } else { wanted };
    world.settle(&calm);
    Reached {
        elections: world.checks.elections,
        votes: world.checks.contested,
        reads: world.reads_served,
        snapshots: world.snapshots,
        commits: world.checks.commit.0,
        grown: u64::from(world.checks.voters == 5),
        joint: u64::from(world.checks.joint),
    }
}

/// Cuts and restores connections, some in one direction only.
fn disturb(world: &mut World, ids: &[u64], mend: u64) {
    if world.rng.chance(3) {
        let alone = world.rng.pick(ids);
        for &other in ids {
            if other != alone {
                world.cut.insert((alone, other));
                world.cut.insert((other, alone));
            }
        }
    }
    if world.rng.chance(2) {
        let link = (world.rng.pick(ids), world.rng.pick(ids));
        world.cut.insert(link);
    }
    if world.rng.chance(mend) {
        world.cut.clear();
    }
}

fn run_all(seeds: std::ops::Range<u64>) {
    let mut total = Reached::default();
    for seed in seeds {
        let reached = std::panic::catch_unwind(|| run(seed));
        let Ok(reached) = reached else { panic!("seed {seed} fails; its message is above") };
        total.add(&reached);
    }
    println!("{total:?}");
    assert!(total.elections > 300 && total.votes > 300, "{total:?}");
    assert!(total.reads > 1000 && total.snapshots > 300 && total.commits > 5000, "{total:?}");
    assert!(total.grown > 40 && total.joint > 80, "{total:?}");
}

#[test]
fn invariants_hold_whatever_chance_does_part_1() {
    run_all(0..200);
}

#[test]
fn invariants_hold_whatever_chance_does_part_2() {
    run_all(200..400);
}

#[test]
fn a_seed_replays_bit_for_bit() {
    for seed in [3, 17] {
        assert_eq!(format!("{:?}", run(seed)), format!("{:?}", run(seed)));
    }
}
