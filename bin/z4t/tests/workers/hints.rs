//! The commands that `z4t` suggests are safe to paste into a shell, for any queue name.

use super::*;

/// Makes `z4t` print hints for the queue `$1`, and runs each of them.
const PASTE: &str = r#"
paste() { hint=$(z4t "${@:2}" 2>&1 | grep -o "z4t $1 [^\`]*" | head -n 1); test -n "$hint"; eval "${hint/ N/ 1}"; }

z4t task push -- "$1" x
z4t consume --count 1 --nack no --dead -- "$1"
paste 'task list' status | grep .
paste 'queue set' queue events -- "$1"
z4t queue pause -- "$1"
paste 'queue resume' status
z4t queue pause -- "$1"
paste 'queue resume' queue explain -- "$1"
"#;

/// Completes `mail/`, and checks that the shell reads the result as the queue name `$1`.
const COMPLETE: &str = r#"
eval "$(z4t completions bash)"
COMP_LINE='z4t queue get mail/' COMP_POINT=19
_z4t z4t mail/
eval "word=${COMPREPLY[0]}"
test "$word" = "$1"
"#;

/// Completes words that bash splits or quotes. Each case has the line, the end of it that bash replaces, and the reply.
const COMPLETE_SPLIT_WORDS: &str = r#"
eval "$(z4t completions bash)"
check() { COMP_LINE=$1 COMP_POINT=${#1}; _z4t z4t "$2"; test "${COMPREPLY[*]}" = "$3"; }
target=$Z4_TARGET Z4_TARGET=127.0.0.1:1

check "z4t -t $target queue get sh" sh 'shop:new\ mail'
check "z4t --target=$target queue get shop:" '' 'new\ mail'
check "z4t -t '$target' queue get shop:new\\ " 'new\ ' 'new\ mail'
check 'z4t task list mail --state=de' de dead
"#;

impl Cluster {
    /// Runs a script with a queue as its argument. The error has what it has printed to stderr.
    pub(crate) fn bash(&self, script: &str, queue: &str) -> Result<(), String> {
        let script = format!("z4t() {{ \"$0\" \"$@\"; }}; {script}");
        let mut bash = Command::new("bash");
        isolate(&mut bash).current_dir(self.servers.folder());
        bash.env("Z4_TARGET", self.servers.addresses().join(","));
        let ran = bash.args(["-exc", &script, env!("CARGO_BIN_EXE_z4t"), queue]).output().expect("bash");

        assert!(!self.servers.folder().join("planted").exists(), "a part of the name has run");
        if ran.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&ran.stderr).into()) }
    }
}

#[tokio::test]
async fn a_pasted_hint_names_its_queue_and_runs_nothing_else() {
    for queue in ["$(touch planted)", "it's", "-a"] {
        assert_eq!(Cluster::start(1).await.bash(PASTE, queue), Ok(()));
    }
}

#[tokio::test]
async fn a_completed_name_is_one_word() {
    let queue = "mail/$(touch planted)";
    let cluster = Cluster::start(1).await;
    cluster.push_all(queue, [once("")]).await;

    // A completion gives up soon if the server is slow.
    until("it is completed", async || cluster.bash(COMPLETE, queue).is_ok()).await;
}

#[tokio::test]
async fn colons_equals_signs_and_quotes_do_not_break_completion() {
    let cluster = Cluster::start(1).await;
    cluster.push_all("shop:new mail", [once("")]).await;
    until("they are completed", async || cluster.bash(COMPLETE_SPLIT_WORDS, "").is_ok()).await;
}
