//! Starts worker processes: a function in Python, or any program.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use ringway_client::HOLDS_FILE_VARIABLE;
use rustix::fs::MemfdFlags;
use rustix::process::Pid;
use tokio::process::Command;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::timeout;

use super::answer::Line;
use super::attempts::TaskLimits;
use super::family::Doomed;
use super::held::HeldFile;
use super::process::{Channels, Happening, Process};
use super::release::Release;
use super::template::{Import, Template};

/// A program that has done no job counts as working if it still runs after this time.
pub const WORKS_AFTER: Duration = Duration::from_secs(1);
/// How long a process that has tried the code may take to end.
const TRIAL_ENDS_WITHIN: Duration = Duration::from_secs(5);

/// Names the pool's queue, and tells the Python package that the pool reads the limits of tasks
/// and postponements.
pub const QUEUE_VARIABLE: &str = "RINGWAY_POOL_QUEUE";

/// What the workers run.
#[derive(Clone, Debug)]
pub enum Work {
    /// `module:function` of Python, in an interpreter of its own for each worker if `fresh`.
    /// The variables let the function connect to the server of the pool.
    Python { target: String, fresh: bool, variables: Vec<(&'static str, OsString)> },
    /// A program with its arguments.
    Program { words: Vec<OsString> },
}

impl Work {
    pub fn is_program(&self) -> bool {
        matches!(self, Self::Program { .. })
    }

    /// The command line of a program.
    pub fn words(&self) -> &[OsString] {
        match self {
            Self::Program { words } => words,
            Self::Python { .. } => &[],
        }
    }
}

/// Starts workers with one version of the user's code.
#[derive(Debug)]
pub struct Launcher {
    work: Work,
    pub release: Arc<Release>,
    template: Option<Template>,
}

impl Launcher {
    /// Prepares the start of workers. Returns the error if Python cannot import the module.
    pub async fn new(mut work: Work, release: Arc<Release>) -> io::Result<Result<Self, String>> {
        let mut template = None;
        if let Work::Python { target, fresh: fresh @ false, variables } = &mut work {
            match Template::start(python(&release, target, "--fork", variables)?).await? {
                Import::Ready(ready) => template = Some(ready),
                Import::Unforkable(why) => {
                    log::warn!(
                        "{}, which a fork would break: each worker is an interpreter of its own, \
                         as with --fresh",
                        why.replace(char::is_control, "?")
                    );
                    *fresh = true;
                }
                Import::Failed(why) => return Ok(Err(why)),
            }
        }
        Ok(Ok(Self { work, release, template }))
    }

    /// Whether workers say when they can begin.
    pub fn announces(&self) -> bool {
        matches!(self.work, Work::Python { fresh: true, .. })
    }

    /// Whether a worker can begin as soon as it has started.
    pub fn is_ready_at_once(&self) -> bool {
        self.template.is_some()
    }

    /// Whether it can still start workers.
    pub fn is_alive(&self) -> bool {
        self.template.as_ref().is_none_or(Template::is_alive)
    }

    /// The process that starts the workers, if it is not this one.
    pub fn template(&self) -> Option<u32> {
        self.template.as_ref().map(|template| template.pid)
    }

    /// The limits of attempts of its tasks, if it has imported them.
    pub fn task_limits(&self) -> Option<&TaskLimits> {
        self.template.as_ref().map(|template| &template.task_limits)
    }

    /// The files whose change makes the workers outdated. Python workers add to them whenever they
    /// import a module of the program.
    pub fn files(&self) -> Vec<PathBuf> {
        let target = match &self.work {
            Work::Python { target, .. } => target,
            Work::Program { words } => {
                return words.iter().filter_map(|word| find(Path::new(word))).collect();
            }
        };
        let module = target.split(':').next().unwrap_or_default().replace('.', "/");
        let mut files = BTreeSet::from([PathBuf::from(format!("{module}.py"))]);
        match file_list().and_then(std::fs::read) {
            Ok(list) => {
                let paths = list.split_inclusive(|byte| *byte == 0);
                let complete = paths.filter_map(|path| path.strip_suffix(&[0]));
                files.extend(complete.map(|path| PathBuf::from(OsStr::from_bytes(path))));
            }
            Err(error) => log::warn!("the list of the program's files cannot be read: {error}"),
        }
        files.into_iter().collect()
    }

    /// Starts a process that gets no job, and ends it again. Returns why it could not have worked.
    pub async fn try_out(&self) -> io::Result<Result<(), String>> {
        let (tell, mut happened) = unbounded_channel();
        let tell = move |happening| {
            if tell.send(happening).is_err() {
                log::debug!("a process has outlived the trial of its code");
            }
        };
        let mut process = self.start(tell).await?;
        let _doomed = Doomed(Some(process.pid));
        process.log.show();
        let start = async {
            while let Some(happening) = happened.recv().await {
                let lines = match happening {
                    Happening::Lines(lines) => lines,
                    Happening::Silent => break,
                    Happening::Ended(status) => {
                        return Err(format!("the worker has ended: {status}"));
                    }
                };
                for line in lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
                    match Line::parse(line) {
                        Line::Answer(_, Err(failed)) => return Err(failed.error),
                        Line::Ready(_) | Line::Answer(..) => return Ok(()),
                        _ => process.log.add_line(line),
                    }
                }
            }
            Err("the worker has closed its standard output, so it cannot answer".to_owned())
        };
        let limit = if self.announces() { Duration::MAX } else { WORKS_AFTER };
        let started = timeout(limit, start).await.unwrap_or(Ok(()));
        process.input.close();
        let end = async { while happened.recv().await.is_some() {} };
        if timeout(TRIAL_ENDS_WITHIN, end).await.is_err() {
            log::debug!("the process that has tried the code is killed");
        }
        Ok(started)
    }

    /// Starts a worker.
    pub async fn start(
        &self,
        tell: impl Fn(Happening) + Send + Sync + 'static,
    ) -> io::Result<Process> {
        if let Some(template) = &self.template {
            let (channels, (jobs, _, log)) = Channels::packets()?;
            let (pid, ended) = template.fork((jobs, log)).await?;
            let ended = async { ended.await.unwrap_or_default() };
            return Ok(Process::follow(pid, channels, ended, tell));
        }
        let mut held = None;
        let (mut command, (channels, ends)) = match &self.work {
            Work::Python { target, variables, .. } => {
                (python(&self.release, target, "--fresh", variables)?, Channels::packets()?)
            }
            Work::Program { .. } => {
                let mut command = Command::new(&self.release.words[0]);
                self.release.enter(command.args(&self.release.words[1..]));
                command.env(HOLDS_FILE_VARIABLE, path_of(held.insert(HeldFile::new()?)));
                (command, Channels::pipes()?)
            }
        };
        let (jobs, answers, log) = ends;
        let answers = answers.map_or_else(|| log.try_clone(), Ok::<OwnedFd, _>)?;
        command.stdin(jobs).stdout(answers).stderr(log).process_group(0);
        let name = command.as_std().get_program().to_string_lossy().into_owned();
        let named = |error: io::Error| io::Error::other(format!("{name}: {error}"));
        let mut child = command.spawn().map_err(named)?;
        // The command still has the worker's ends, so the end of its output would not be noticed.
        drop(command);
        let pid = child.id().and_then(|pid| Pid::from_raw(pid as i32));
        let pid = pid.ok_or_else(|| io::Error::other("the process has ended at once"))?;
        let ended = async move { child.wait().await.unwrap_or_default() };
        Ok(Process { held, ..Process::follow(pid, channels, ended, tell) })
    }
}

/// The Python process that runs `target`.
fn python(
    release: &Release,
    target: &str,
    mode: &str,
    variables: &[(&str, OsString)],
) -> io::Result<Command> {
    let mut command = Command::new("python3");
    command.args(["-m", "ringway.worker", mode, target]).stdout(Stdio::inherit());
    release.enter(command.envs(variables.iter().cloned()));
    // The variable also tells the package that this pool reads all of its messages.
    command.env("RINGWAY_PROGRAM_FILES", file_list()?);
    Ok(command)
}

/// The path of a file in memory, to which Python processes append the paths of the program's own
/// files, each with a zero byte. It outlives launchers, so that it has the files of failed imports.
fn file_list() -> io::Result<PathBuf> {
    static LIST: LazyLock<rustix::io::Result<OwnedFd>> =
        LazyLock::new(|| rustix::fs::memfd_create("files", MemfdFlags::CLOEXEC));
    Ok(path_of(LIST.as_ref().map_err(|error| *error)?))
}

/// The path under which workers can open a file of this process.
fn path_of(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()).into()
}

/// The file that a word of a command line names, if it does.
fn find(word: &Path) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let in_path = (word.components().count() == 1)
        .then(|| std::env::split_paths(&path).map(|folder| folder.join(word)));
    let mut places = std::iter::once(word.to_owned()).chain(in_path.into_iter().flatten());
    places.find(|place| place.is_file())
}
