//! The list of all cases. The slowest ones come first, so that the others run beside them.

mod batching;
mod calls;
mod connections;
mod deploys;
mod endurance;
mod failure_attribution;
mod handlers;
mod outages;
mod real_proxies;
mod security;
mod shutdown;
mod soak;
mod values;

use anyhow::{Result, bail, ensure};
use futures_util::future::LocalBoxFuture;

use crate::cluster::Setup;
use crate::program::Bug;
use crate::real_proxy::ProxyKind;
use crate::test_case::TestCase;

/// A promise that every client has to keep.
pub(crate) struct CaseDefinition {
    pub(crate) name: String,
    pub(crate) setup: Setup,
    /// If set, the Rust program gets this bug, and the case must fail with these words.
    pub(crate) planted: Option<(Bug, &'static str)>,
    proxy_kind: ProxyKind,
    run: for<'a> fn(&'a TestCase<'a>) -> LocalBoxFuture<'a, Result<()>>,
}

macro_rules! case {
    ($setup:ident, $module:ident::$name:ident) => {
        CaseDefinition {
            name: concat!(stringify!($module), "::", stringify!($name)).to_owned(),
            setup: Setup::$setup,
            planted: None,
            proxy_kind: ProxyKind::NginxHttp,
            run: |test| Box::pin($module::$name(test)),
        }
    };
}

pub(crate) fn all(is_long: bool) -> Vec<CaseDefinition> {
    let mut cases = vec![
        case!(One, connections::sigterm_ends_a_worker_during_an_outage),
        case!(One, outages::all_hosts_are_down_for_longer_than_a_lease),
        case!(One, outages::all_hosts_are_frozen_for_longer_than_a_lease),
        case!(Three, outages::the_leader_is_killed),
        case!(Three, outages::the_leader_is_frozen),
        case!(Hidden, outages::the_host_in_between_is_killed),
        case!(Hidden, outages::the_host_in_between_is_frozen),
        case!(Divisible, outages::the_host_in_between_is_cut_off),
        case!(One, real_proxies::tasks_outlive_a_reload_and_a_restart).behind(ProxyKind::NginxHttp),
        case!(One, real_proxies::tasks_outlive_a_reload_and_a_restart).behind(ProxyKind::HaproxyHttp),
        case!(One, deploys::no_error_page_ends_a_worker),
        case!(One, connections::large_outcomes_are_repeated_over_a_narrow_link),
        case!(One, connections::a_large_task_arrives_over_a_narrow_link),
        case!(One, values::awkward_values_cross_between_all_languages),
        case!(One, outages::a_bucket_moves),
        case!(Three, outages::tokens_are_large_after_a_rescue),
        case!(One, failure_attribution::a_poison_task_dies_alone),
        case!(One, failure_attribution::a_poison_task_with_one_attempt_dies_alone),
        case!(One, failure_attribution::isolation_does_not_hold_up_an_urgent_task),
        case!(One, failure_attribution::a_killed_worker_counts_no_failure),
        case!(One, failure_attribution::a_handler_that_blocks_for_longer_than_its_lease_runs_once),
        case!(One, failure_attribution::a_task_that_comes_again_while_it_runs_does_not_run_twice),
        case!(One, deploys::a_proxy_is_down_for_less_than_a_lease),
        case!(One, deploys::delayed_tasks_are_spread_over_idle_workers),
        case!(One, deploys::a_broken_worker_kills_no_task_beside_a_healthy_one),
        case!(One, deploys::a_new_type_waits_for_a_worker_that_handles_it),
        case!(One, shutdown::sigterm_for_the_process_group_counts_no_failure),
        case!(One, shutdown::sigterm_for_only_a_child_is_a_failure),
        case!(One, shutdown::a_handler_does_not_outlive_the_drain_timeout),
        case!(One, connections::a_name_gets_a_new_ip_address),
        case!(One, connections::a_thousand_queues_need_no_more_threads_or_connections),
        case!(One, connections::silent_addresses_are_passed_over),
        case!(One, batching::pushes_leave_a_batch_that_hangs),
        case!(Secured, batching::a_batch_may_be_larger_than_a_quota),
        case!(One, batching::each_push_gets_its_own_answer),
        case!(One, connections::the_answer_to_a_push_is_lost),
        case!(One, connections::an_ack_or_its_answer_is_lost),
        case!(One, security::another_cluster_at_the_same_address_gets_no_call),
        case!(Secured, security::a_wrong_ca_or_token_is_refused),
        case!(Secured, security::a_ca_file_is_checked_with_the_address),
        case!(Secured, security::a_removed_user_ends_its_worker),
        case!(Secured, security::a_worker_survives_the_rotation_of_its_token),
        case!(Secured, security::a_stopping_worker_waits_for_its_new_token),
        case!(Secured, security::an_overloaded_producer_backs_off),
        case!(One, handlers::long_tasks_are_shared_among_idle_workers),
        case!(One, handlers::failures_are_recorded),
        case!(One, handlers::a_cancel_and_a_time_limit_stop_a_handler),
        case!(One, handlers::nothing_begins_during_a_pause),
        case!(One, handlers::sigterm_lets_handlers_finish),
        case!(One, handlers::the_drain_timeout_gives_tasks_back),
        case!(One, handlers::each_handler_has_its_own_slots_and_patterns),
        case!(One, calls::a_task_is_pushed_explained_and_cancelled),
        case!(One, calls::payloads_arrive_unchanged),
        case!(One, values::old_payloads_are_read_and_damaged_ones_are_never_acked),
        case!(One, calls::answers_come_in_pieces_and_with_unknown_fields),
        case!(One, calls::a_schedule_that_leaves_its_set_stops),
        case!(One, handlers::failures_are_recorded).finds(Bug::AcksEarly, "should be Dead"),
        case!(One, calls::payloads_arrive_unchanged).finds(Bug::DecodesPayloads, "has changed"),
    ];
    if is_long {
        cases.push(case!(One, handlers::a_pattern_serves_2000_queues_and_warns_of_more));
        cases.push(case!(One, failure_attribution::a_poison_task_dies_alone_when_its_leases_expire));
        cases.push(case!(One, shutdown::a_stopping_worker_waits_for_its_proxy));
        cases.push(case!(One, shutdown::a_stopping_worker_reconnects_during_a_long_upload));
        cases.push(case!(Secured, shutdown::a_stopping_worker_finishes_uploading_waiting_acks));
        for kind in [ProxyKind::NginxTcp, ProxyKind::HaproxyTcp] {
            cases.push(case!(Secured, real_proxies::tasks_outlive_a_reload_and_a_restart).behind(kind));
        }
        for kind in [ProxyKind::NginxHttp, ProxyKind::HaproxyHttp] {
            cases.push(case!(Hidden, real_proxies::large_messages_and_many_queues_pass).behind(kind));
            cases.push(case!(One, real_proxies::tasks_outlive_tight_limits).behind(kind));
            cases.push(case!(One, real_proxies::tasks_outlive_error_pages).behind(kind));
        }
        cases.push(case!(Three, outages::all_hosts_are_down_for_longer_than_a_lease));
        cases
            .push(case!(Three, outages::tokens_are_large_after_a_rescue).finds(Bug::CutsTokens, "the token"));
        cases.push(case!(Three, endurance::no_task_is_lost_while_workers_and_hosts_fail));
    }
    cases
}

/// Returns the case that `--soak` runs.
pub(crate) fn soak() -> CaseDefinition {
    case!(Hidden, soak::deploys_and_proxy_restarts_harm_no_task)
}

impl CaseDefinition {
    fn behind(self, proxy_kind: ProxyKind) -> Self {
        Self { name: format!("{}::{proxy_kind:?}", self.name), proxy_kind, ..self }
    }

    fn finds(self, bug: Bug, words: &'static str) -> Self {
        Self { name: format!("planted::{bug:?}"), planted: Some((bug, words)), ..self }
    }

    /// Runs the case with one client.
    pub(crate) async fn judge(&self, test: &mut TestCase<'_>) -> Result<()> {
        test.bug = self.planted.map(|(bug, _)| bug);
        test.proxy_kind = self.proxy_kind;
        test.create_queue(&test.queue).await?;
        let result = (self.run)(test).await;

        let log = test.log();
        if let Some(at) = log.find("WARNING: DATA RACE") {
            bail!("{:.4000}", &log[at..]);
        }
        let Some((_, words)) = self.planted else { return result };
        let Err(error) = result else { bail!("the case has passed in spite of the bug") };
        ensure!(error.to_string().contains(words), "the case has failed for another reason: {error:#}");
        Ok(())
    }
}
