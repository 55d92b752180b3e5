//! Removes the hosts of a cluster of five, one after the other and in every order. The remaining hosts must lead all
//! shards.

use z4_sim::cluster::shrinking::{HostExit, shrink};

const HOSTS: usize = 5;

/// Returns all orders in which all hosts but one can be removed.
fn orders() -> Vec<Vec<usize>> {
    let mut orders = vec![Vec::new()];
    for _ in 1..HOSTS {
        let longer = |order: &Vec<usize>| {
            let order = order.clone();
            (0..HOSTS)
                .filter(|at| !order.contains(at))
                .map(|at| [&order[..], &[at]].concat())
                .collect::<Vec<_>>()
        };
        orders = orders.iter().flat_map(longer).collect();
    }
    orders
}

#[test]
fn the_remaining_hosts_lead_every_shard_in_whatever_order_the_others_are_removed() {
    let exits = [HostExit::Stopped, HostExit::Crashed, HostExit::StoppedEarly, HostExit::CrashedEarly];
    let orders = orders();
    assert_eq!(orders.len(), 120);
    for (seed, order) in orders.into_iter().enumerate() {
        // Over all orders, each host is removed in each way and at each position.
        let exit = |place: usize| exits[(seed + seed / 4 * place + place) % exits.len()];
        let order: Vec<_> = order.into_iter().enumerate().map(|(place, at)| (at, exit(place))).collect();
        assert_eq!(shrink(seed as u64, HOSTS, &order), Ok(()), "seed {seed}, {order:?}");
    }
}
