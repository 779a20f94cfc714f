//! The SQS interface with the clients of other projects. The tests are in Python. Each program runs
//! in namespaces of its own, so that its clients reach nothing but loopback, and end with it.

use std::process::Command;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
/// The variables that the tests read.
const PASSED_ON: [&str; 4] = ["PATH", "SEED", "WAIT_MAX", "EARLIER"];

/// Runs a test module or class. `query` chooses the boto3 that speaks the Query protocol.
fn run(tests: &str, query: bool) {
    let output = Command::new("unshare")
        .args(["--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc"])
        .args([&format!("{ROOT}/target/sqs/bin/python"), "-m", "unittest", tests])
        .current_dir(format!("{ROOT}/tests/program/sqs"))
        .env_clear()
        .envs(std::env::vars_os().filter(|(name, _)| PASSED_ON.iter().any(|it| name == it)))
        .env("RINGWAY", env!("CARGO_BIN_EXE_ringway"))
        .env("NODE_PATH", format!("{ROOT}/target/sqs/node_modules"))
        .env("PYTHONPYCACHEPREFIX", format!("{ROOT}/target/sqs/cache"))
        .envs(query.then(|| ("PYTHONPATH", format!("{ROOT}/target/sqs/query"))))
        .output()
        .expect("every Debian has unshare");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

macro_rules! tests {
    ($($name:ident: $tests:literal, $query:literal;)*) => {
        $(#[ignore = "needs boto3, Celery, sqs-consumer, HAProxy, nginx and namespaces"]
        #[test]
        fn $name() {
            run($tests, $query);
        })*
    };
}

tests! {
    all_actions_work_in_json: "actions", false;
    all_actions_work_in_the_query_protocol: "actions", true;
    only_users_with_a_right_signature_are_served: "access", false;
    the_state_survives_crashes_and_failovers: "crashes", false;
    repeats_and_late_deletes_work_as_on_aws: "promises", false;
    users_behind_one_proxy_do_not_affect_each_other: "proxies", false;
    the_recipe_works_with_haproxy: "recipe.Haproxy", false;
    the_recipe_works_with_nginx: "recipe.Nginx", false;
    boto3_runs_jobs_through_a_crash: "applications.Boto", false;
    an_older_boto3_runs_jobs_through_a_crash: "applications.Boto", true;
    celery_runs_jobs_through_a_crash: "applications.Celery", false;
    a_consumer_in_javascript_runs_jobs_through_a_crash: "applications.JavaScript", false;
}
