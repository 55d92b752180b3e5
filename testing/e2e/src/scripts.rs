//! The tests that are written in Python or for the shell.
//!
//! Each is a line of bash that runs in the root of the repository, with the programs of `.ci/tools` on the PATH.
//! `$PROGRAMS` is the folder with `z4` and `z4t`, and `$@` is what the user has typed after `--`.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};

use crate::workspace;

pub(crate) const PYTHON: &str = r#"pytest --quiet clients/python "$@""#;
/// A folder with released programs has no runner.
pub(crate) const CONFORMANCE: &str = r#"runner=("$PROGRAMS/z4-conformance")
    [ -x "$runner" ] || runner=(cargo run --bin z4-conformance --)
    with nginx with nginx-stream with haproxy "${runner[@]}" --z4 "$Z4_BINARY" "$@""#;
pub(crate) const DJANGO: &str = r#""$DJANGO_PYTHON" -m pytest --quiet clients/python/django_tests "$@""#;
pub(crate) const WEB_APPS: &str = r#"with web-apps pytest --quiet testing/e2e/web-apps "$@""#;
pub(crate) const OUTBOX: &str = r#"with pgbouncer pytest --quiet testing/e2e/outbox/test_quick.py "$@""#;
pub(crate) const OUTBOX_LONG: &str =
    r#"with pgbouncer with promtool pytest --quiet -s testing/e2e/outbox "$@""#;
pub(crate) const WEBHOOKS: &str = r#"with webhooks pytest --quiet testing/e2e/webhooks "$@""#;
pub(crate) const WEBHOOKS_SPEED: &str =
    r#"with webhooks with nginx with wrk pytest --quiet -s testing/e2e/webhooks/speed.py "$@""#;
pub(crate) const SQS: &str = r#"with boto3 pytest --quiet testing/e2e/sqs "$@""#;
pub(crate) const SQS_CLIENTS: &str =
    r#"with sqs-debian with opentofu with sqs-python pytest --quiet testing/e2e/sqs/with_clients.py "$@""#;
pub(crate) const SQS_SPEED: &str = r#"with wrk with boto3 pytest --quiet -s testing/e2e/sqs/speed.py "$@""#;
pub(crate) const SHOP: &str = r#"testing/e2e/shop/run.sh "$@""#;
pub(crate) const SHOP_UPGRADE: &str = r#"SHOP_SOURCES=$1 testing/e2e/shop/run.sh --upgrade-from "$2""#;
pub(crate) const CLIENTS: &str = "NODE_COMPILE_CACHE=$SCRATCH clients/check.sh test guides";
pub(crate) const CELERY_FAULTS: &str = r#"python clients/python/tests/celery_faults.py "$@"
    for seconds in 15 300; do OUTAGE_SECONDS=$seconds pytest --quiet clients/python -k outlast_an_outage; done"#;
pub(crate) const CELERY_VERSIONS: &str = r#"for version in 5.5.0 5.6.3; do
    with celery-$version pytest --quiet clients/python -k test_celery "$@"; done"#;
pub(crate) const CELERY_SUITE: &str =
    r#"with redis with celery-suite python clients/python/tests/celery_suite.py "$@""#;
pub(crate) const AIRFLOW: &str = "with airflow python clients/python/tests/airflow_faults.py";
pub(crate) const BROWSER: &str = r#"pytest --quiet crates/doors/dashboard/tests/browser \
    --ignore-glob='*/test_'{million,service_accounts,security,tokens}.py "$@""#;
pub(crate) const LOGINS: &str =
    r#"pytest --quiet crates/doors/dashboard/tests/browser/test_{security,tokens}.py "$@""#;
pub(crate) const ACCOUNTS: &str =
    "pytest --quiet crates/doors/dashboard/tests/browser/test_service_accounts.py";
pub(crate) const MILLION: &str = "pytest --quiet crates/doors/dashboard/tests/browser/test_million.py";
pub(crate) const SHIPPED: &str = r#"with systemd with parsers python testing/e2e/shipped.py "$PROGRAMS""#;
pub(crate) const SITE: &str = r#"with release pytest --quiet testing/e2e/site "$@""#;
pub(crate) const SNIPPETS: &str = r#"python testing/e2e/snippets.py "$PROGRAMS" "$@""#;
pub(crate) const TUTORIALS: &str = "clients/check.sh tutorials";
pub(crate) const PRODUCTION_PATH: &str =
    r#"with mmdebstrap with minio python testing/e2e/production_path.py "$PROGRAMS" "$@""#;
pub(crate) const CHART: &str = r#"with release with parsers pytest --quiet testing/e2e/chart "$@""#;
/// The system's own programs need a newer glibc than a release may, so they must be refused.
pub(crate) const PACKAGES: &str = r#"for program in z4 z4t; do cp /bin/true "$SCRATCH/$program"; done
    deploy/package.sh "$SCRATCH" "$SCRATCH/refused" archive 2>&1 | grep 'z4 needs glibc'
    ANY_GLIBC=1 deploy/package.sh "$PROGRAMS" "$SCRATCH/dist" sbom archive deb wheel chart site workflows"#;
pub(crate) const IMAGE: &str = r#"docker=$PWD/docker; cd "$SCRATCH"
    "$docker/build.sh" "$PROGRAMS" z4-test:$$
    trap 'docker rmi z4-test:$$ >/dev/null' EXIT
    "$docker/try.sh" z4-test:$$"#;
pub(crate) const ADDRESS: &str = r#"pytest --quiet testing/e2e/publishing/test_address.py "$@""#;
pub(crate) const PUBLISHING: &str =
    r#"with release with twine pytest --quiet testing/e2e/publishing/test_packages.py "$@""#;
pub(crate) const SQL: &str = r#"python testing/e2e/sql-clients/check.py "$PROGRAMS" prompt pymysql"#;
pub(crate) const SQL_CLIENTS: &str = r#"testing/e2e/sql-clients/run.sh clients "$@""#;
pub(crate) const SQL_CORPUS: &str = "testing/e2e/sql-clients/run.sh corpus";

/// Runs one of the lines above. `$SCRATCH` is a folder that is removed afterwards.
pub(crate) fn run(line: &str, programs: &Path, arguments: &[String]) -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let status = workspace::command("bash")
        .args(["-ec", &format!(". .ci/tools; {line}"), "bash"])
        .args(arguments)
        .env("PROGRAMS", programs)
        .env("SCRATCH", scratch.path())
        .env("Z4_BINARY", programs.join("z4"))
        .status()
        .context("cannot run bash")?;
    ensure!(status.success(), "see above ({status})");
    Ok(())
}
