//! Executes each plan in a child process, and replays it on upstream etcd if it ends badly.
//!
//! The child has its own mount, PID and network namespaces, so however it ends, it leaves nothing behind.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use harness::Fabric;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::compare::{self, Comparer};
use crate::exemption::Exemption;
use crate::machine::Releases;
use crate::plan::{MACHINES, Plan, Setting};
use crate::verdict::{Check, Checked, Comparison, Outcomes, STAGES, Service};
use crate::world::World;
use crate::{sites, stress};

const TIME_LIMIT: Duration = Duration::from_secs(900);
/// Named plans can have any length.
const TIME_PER_STEP: Duration = Duration::from_secs(10);
const JOB_FILE: &str = "job.json";
/// How often upstream must do better, so that luck in one election does not decide.
const REPLAYS: usize = 2;

/// What a child process does.
#[derive(Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) plan: String,
    pub(crate) releases: Releases,
    pub(crate) subject: Subject,
    pub(crate) dir: PathBuf,
    /// The program that runs the clients, if this is one side of a comparison.
    pub(crate) clients: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Subject {
    Mainstay,
    /// Every member runs upstream etcd, and only the outcomes matter.
    Upstream,
}

pub(crate) struct Runner {
    pub(crate) releases: Releases,
    pub(crate) logs: PathBuf,
    pub(crate) jobs: usize,
    pub(crate) comparer: Option<Comparer>,
}

impl Runner {
    pub(crate) fn in_parallel<T: Sync, R: Send>(&self, items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
        let (next, results) = (AtomicUsize::new(0), Mutex::new(std::collections::BTreeMap::new()));
        std::thread::scope(|scope| {
            for _ in 0..self.jobs.min(items.len()) {
                scope.spawn(|| {
                    while let Some((at, item)) =
                        items.iter().enumerate().nth(next.fetch_add(1, Ordering::Relaxed))
                    {
                        let result = work(item);
                        results.lock().insert(at, result);
                    }
                });
            }
        });
        results.into_inner().into_values().collect()
    }

    pub(crate) fn log_dir(&self, name: &str) -> Checked<TempDir> {
        std::fs::create_dir_all(&self.logs)?;
        Ok(TempDir::with_prefix_in(format!("{name}-"), &self.logs)?)
    }

    /// Runs a drill. If it passes, returns how it ended.
    pub(crate) fn judge(&self, plan: &Plan, logs: &Path) -> Checked<String> {
        sites::check_supported(plan)?;
        if let Some(comparer) = &self.comparer {
            return comparer.judge(self, plan, logs);
        }
        stress::check_supported(plan)?;
        if plan.has(Setting::Stress) || plan.has(Setting::Sites) {
            return self.spawn(plan, Subject::Mainstay, logs.join("mainstay"));
        }
        if compare::generate::is_comparison(plan) {
            return Check::Setup.fail("this sequence needs --compare");
        }
        if plan.has(Setting::FromPrevious) && self.releases.previous.is_none() {
            return Check::Setup.fail("this drill starts on the previous release; pass --previous DIR");
        }
        let mut ours: Outcomes = self.spawn(plan, Subject::Mainstay, logs.join("mainstay"))?;
        let mut summary = format!("{:?}, then {:?}", ours[0].service, ours[1].service);
        let mut worse: Vec<usize> = (0..STAGES.len()).collect();
        worse.retain(|at| {
            ours[*at].service != Service::Correct && !matches!(ours[*at].comparison, Comparison::Exempt(_))
        });
        for replay in 0..REPLAYS {
            if worse.is_empty() {
                break;
            }
            let theirs: Outcomes =
                self.spawn(plan, Subject::Upstream, logs.join(format!("upstream-{replay}")))?;
            summary += &format!("; upstream: {:?}, then {:?}", theirs[0].service, theirs[1].service);
            worse.retain(|at| theirs[*at].service == Service::Correct);
            worse.retain(|&at| {
                let differs =
                    ours[at].comparison == Comparison::Racy && ours[at].is_voter != theirs[at].is_voter;
                if differs {
                    ours[at].comparison = Comparison::Exempt(Exemption::OtherVoters);
                }
                !differs
            });
            if worse.iter().any(|at| ours[*at].comparison == Comparison::Racy) {
                let again: Outcomes =
                    self.spawn(plan, Subject::Mainstay, logs.join(format!("mainstay-{replay}")))?;
                worse.retain(|at| {
                    ours[*at].comparison == Comparison::Fair || again[*at].service != Service::Correct
                });
            }
        }
        let mut summary = summary.to_lowercase();
        for (outcome, stage) in ours.iter().zip(STAGES).filter(|(one, _)| one.service != Service::Correct) {
            if let Comparison::Exempt(exemption) = outcome.comparison {
                summary += &format!("; exempt {stage}: {exemption}");
            }
        }
        match worse.first() {
            Some(at) => {
                Check::Upstream.fail(format!("upstream etcd does better {} ({summary})", STAGES[*at]))
            }
            None => Ok(summary),
        }
    }

    fn spawn<T: DeserializeOwned>(&self, plan: &Plan, subject: Subject, dir: PathBuf) -> Checked<T> {
        Job { plan: plan.to_string(), releases: self.releases.for_plan(plan)?, subject, dir, clients: None }
            .spawn()
    }
}

impl Job {
    pub(crate) fn spawn<T: DeserializeOwned>(&self) -> Checked<T> {
        std::fs::create_dir_all(&self.dir)?;
        let trace = self.dir.join("drill.log");
        let mut command = Command::new("unshare");
        if std::fs::metadata("/proc/self")?.uid() != 0 {
            command.arg("--map-root-user");
        }
        command.args(["--pid", "--fork", "--kill-child", "--mount-proc"]).arg(std::env::current_exe()?);
        std::fs::write(self.dir.join(JOB_FILE), serde_json::to_string(self).map_err(std::io::Error::from)?)?;
        command.args(["--execute", JOB_FILE]);
        // Variables for proxies or for etcd must not reach the members and tools.
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        // Drills trust only their own CAs, and an unoptimized build takes long to parse those of the system.
        command.envs([("SSL_CERT_FILE", "/dev/null"), ("SSL_CERT_DIR", "/dev/null")]);
        let output = command.current_dir(&self.dir).stderr(File::create(&trace)?).output()?;
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| {
            let trace = std::fs::read_to_string(trace)?;
            let last = trace.lines().rfind(|line| !line.starts_with("note:")).unwrap_or_default();
            Check::Setup.fail(format!("the drill ended without a result: {last}"))
        })
    }
}

/// The child process. It prints its result as JSON.
pub(crate) fn execute(job: &Path) {
    let job = std::fs::read(job).expect("the parent process wrote the job");
    let job: Job = serde_json::from_slice(&job).expect("the parent process wrote the job");
    let plan: Plan = job.plan.parse().expect("a printed plan is valid");
    // A panic in a client or a volume must not pass for an outage.
    std::panic::set_hook(Box::new(|panic| finish::<()>(&Check::Setup.fail(panic.to_string()))));
    let limit = TIME_LIMIT + TIME_PER_STEP * plan.steps.len() as u32;
    std::thread::spawn(move || {
        std::thread::sleep(limit);
        finish::<()>(&Check::Setup.fail(format!("the drill has not ended after {limit:?}")));
    });
    if plan.has(Setting::Sites) {
        Fabric::with(MACHINES, move |fabric| finish(&sites::run(&job, &plan, fabric)));
        return;
    }
    // The clients of a comparison can have a room too.
    let rooms = MACHINES + usize::from(job.clients.is_some());
    Fabric::with(rooms, move |fabric| match World::new(&job, &plan, fabric) {
        Ok(mut world) => match &job.clients {
            Some(program) => finish(&compare::side::run(&mut world, program)),
            None if plan.has(Setting::Stress) => finish(&stress::run(&mut world)),
            None => finish(&world.run()),
        },
        Err(failure) => finish::<()>(&Err(failure)),
    });
}

/// This is process 1 of its namespace, so the kernel kills the members.
fn finish<T: Serialize>(result: &Checked<T>) {
    println!("{}", serde_json::json!(result));
    std::process::exit(0);
}
