//! A few seeds for each change. `.ci/long simulation` runs many new ones.

use z4_server_sim::{run_seed, step_names};

#[test]
fn a_seed_gives_the_same_trace_twice() {
    let [first, second, other] = [1, 1, 2].map(|seed| run_seed(seed, &[], None));
    assert_eq!(first, second);
    assert_ne!(first.digest, other.digest);
}

#[test]
fn random_steps_break_no_promise() {
    for seed in 0..4 {
        assert_eq!(run_seed(seed, &[], None).failure, None, "--seed {seed}");
    }
}

#[test]
fn no_single_step_breaks_a_promise() {
    // This is the longest test by far, so it should not leave the second core idle.
    std::thread::scope(|scope| {
        for first in 0..2 {
            scope.spawn(move || {
                for step in step_names().skip(first).step_by(2) {
                    assert_eq!(run_seed(1, &[step], None).failure, None, "--seed 1 --steps {step}");
                }
            });
        }
    });
}

/// With these seeds, the host stops just after the registry has recorded the new addresses, or just before.
#[test]
fn a_mistaken_fork_is_refused_after_the_members_have_moved() {
    for seed in [7, 10, 29] {
        assert_eq!(
            run_seed(seed, &["shuffled_addresses", "mistaken_fork"], None).failure,
            None,
            "--seed {seed}"
        );
    }
}

/// With this seed, the checkpoint of the rescuing host has no instance id for the lost host.
#[test]
fn a_lost_host_of_a_new_cluster_is_not_taken_for_a_rejoined_one() {
    assert_eq!(run_seed(2, &["rescue_of_new_copies"], None).failure, None);
}

/// With this seed, the damage hides the first host's growth from it.
#[test]
fn a_host_whose_checkpoint_knows_no_others_repairs_its_log_from_them() {
    assert_eq!(run_seed(0, &["damaged_log_after_growing"], None).failure, None);
}

/// With this seed, the rescued registry finishes the removal of the host on which the rescue runs.
#[test]
fn a_rescue_on_a_host_that_leaves_can_be_repeated_on_another() {
    assert_eq!(run_seed(731_045_219_515, &[], None).failure, None);
}

/// With these seeds, a rescue used to overlook the host that is being removed, or to run on one that it then left out.
#[test]
fn a_rescue_finishes_while_the_members_change() {
    for seed in [14, 16] {
        assert_eq!(run_seed(seed, &["rescue_during_change"], None).failure, None, "--seed {seed}");
    }
}
