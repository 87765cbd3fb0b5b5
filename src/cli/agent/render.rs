//! `roost render`: keeps a file up to date with the instances of services and with keys.

use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use roost_client::client::model::Services;
use roost_client::client::{Client, Error, ReadOptions};
use roost_client::sdk::{LookupError, Registry, Subscription, SubscriptionOptions};
use roost_net::text;
use roost_net::threads::spawn;

use super::super::args::GlobalArgs;
use super::super::output::{CliError, local, parent_dir};
use super::super::signal;
use super::args::RenderArgs;
use super::keys::{LoadedKeys, TemplateKeys};
use super::rendered::RenderedInstances;
use super::template::{self, Lookup, ServiceNames};
use super::urgent_pace::UrgentPace;
use super::{registry, shell};

/// The timeout for the `--exec` command. The next update waits for that command to finish.
const EXEC_TIMEOUT: Duration = Duration::from_secs(60);
/// The delay before retrying a failed write or command.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// How often the service list is polled, for templates that call `services()`.
const NAMES_INTERVAL: Duration = Duration::from_secs(2);
const NOT_LOADED: &str =
    "the template's keys or services have not been loaded from the registry yet";

pub(in crate::cli) async fn execute(args: RenderArgs, global: &GlobalArgs) -> Result<(), CliError> {
    let name = args.template.display().to_string();
    let text = text::read(&args.template)
        .map_err(|err| local(format!("cannot read the template {name}: {err}")))?;

    let mut registry = registry(&args.of, global)?;
    if args.no_stale {
        registry = registry.without_stale_lists();
    } else if global.stale {
        registry = registry.with_reads(ReadOptions::Stale);
    }
    let options =
        SubscriptionOptions { cache_dir: args.cache.clone(), ..SubscriptionOptions::default() };
    let started = Subscription::start(std::slice::from_ref(&registry), &[], options).await;
    let subscription = started.map_err(local)?;
    let lookup = lookup(&subscription);

    // With `--once`, the process is gone before it could confirm a drain.
    let sending = (!args.once).then(|| subscription.receipts().send_to(registry.clone()));
    let _sending = sending.map(|sending| AbortOnDropHandle::new(spawn(sending)));

    let rendered = RenderedInstances::default();
    let written = Mutex::default();
    let command_pending = AtomicBool::new(false);
    let services = Arc::new(AllServices::default());
    let keys = Arc::new(TemplateKeys::default());
    let loading = keys.clone().keep_loaded(global.client()?, registry.clone());
    let _loading = AbortOnDropHandle::new(spawn(loading));
    let polling = services.clone().poll(registry, lookup.clone(), !args.no_stale);
    let _polling = AbortOnDropHandle::new(spawn(polling));
    let renderer = Renderer {
        name,
        text,
        lookup,
        rendered,
        services,
        keys,
        args,
        replaces_newer: global.stale,
        written,
        command_pending,
    };

    let mut interrupted = Box::pin(signal::interrupted());
    tokio::select! {
        () = &mut interrupted => return Ok(()),
        first = renderer.render_first(&subscription, global.timeout()) => first?,
    }

    if renderer.args.once {
        if !warn_if_stale(&subscription) {
            renderer.services.warn_if_stale();
        }
        return Ok(());
    }

    renderer.services.warn_if_stale();
    tokio::select! {
        () = interrupted => Ok(()),
        () = report_staleness(&subscription) => Ok(()),
        () = report_stale_keys(&renderer.keys) => Ok(()),
        () = renderer.render_on_change(&subscription) => Ok(()),
    }
}

/// Prints a warning if the registry does not confirm the instance lists. Returns whether it did.
fn warn_if_stale(subscription: &Subscription) -> bool {
    let Some(error) = subscription.failure() else { return false };
    eprintln!("roost: the file's instance lists may be stale: {}", error.message());
    true
}

/// Reports whenever the instance lists become stale, or current again.
async fn report_staleness(subscription: &Subscription) {
    let mut changes = subscription.changes();
    let mut is_stale = false;
    loop {
        if !is_stale {
            is_stale = warn_if_stale(subscription);
        } else if subscription.failure().is_none() {
            is_stale = false;
            eprintln!("roost: the instance lists are current again");
        }

        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Reports whenever the keys become stale, or current again.
async fn report_stale_keys(keys: &TemplateKeys) {
    let mut failure = keys.failure.subscribe();
    let mut was_stale = false;
    loop {
        let reason = failure.borrow_and_update().clone();
        match &reason {
            Some(reason) if !was_stale => {
                eprintln!("roost: the file's keys may be stale: {reason}")
            }
            None if was_stale => eprintln!("roost: the keys are current again"),
            _ => {}
        }
        was_stale = reason.is_some();

        if failure.changed().await.is_err() {
            return;
        }
    }
}

/// Returns a function that looks up a service's instances in `subscription`.
fn lookup(subscription: &Subscription) -> Lookup {
    let subscription = subscription.clone();
    Arc::new(move |service| match subscription.providers(service) {
        Ok(providers) => Some(providers.instances.clone()),
        Err(LookupError::NoKnownProviders { .. }) => None,
        Err(_) => Some(Vec::new()),
    })
}

/// The names of the services that have instances, for templates that call `services()`.
#[derive(Default)]
struct AllServices {
    names: watch::Sender<Option<Vec<String>>>,

    /// Signalled when a template calls `services()`.
    requested: Notify,

    /// Why the latest names were not taken over, if the registry hides services that exist.
    denial: Mutex<Option<String>>,

    /// Whether the names come from a node without a quorum.
    are_stale: AtomicBool,
}

impl AllServices {
    fn warn_if_stale(&self) {
        if self.are_stale.load(Relaxed) {
            eprintln!("roost: the file's list of services may be stale: no node has a quorum");
        }
    }

    /// Polls the service names, starting when a template first asks for them. If it `allows_stale`,
    /// the first names may come from a node without a quorum.
    async fn poll(self: Arc<Self>, registry: Registry, lookup: Lookup, allows_stale: bool) {
        self.requested.notified().await;
        if !allows_stale {
            return self.poll_confirmed(&registry, &lookup).await;
        }

        let mut names = self.names.subscribe();
        let fallback = async {
            tokio::select! {
                () = self.load_stale(&registry) => {}
                _ = names.wait_for(Option::is_some) => {}
            }
        };
        tokio::join!(self.poll_confirmed(&registry, &lookup), fallback);
    }

    /// Waits for an outage, and then takes the first names from the node with the newest state.
    async fn load_stale(&self, registry: &Registry) {
        loop {
            let client = registry.client().wait_for_outage().await;
            let Ok(response) = client.services().await else { continue };
            let names = names_with_instances(response);
            if self.find_denial(&client, &names).await.is_none() && self.names.borrow().is_none() {
                self.are_stale.store(true, Relaxed);
                self.names.send_replace(Some(names.into_iter().collect()));
                return;
            }
        }
    }

    async fn poll_confirmed(&self, registry: &Registry, lookup: &Lookup) {
        loop {
            if let Ok(response) = registry.client().services().await {
                let mut names = names_with_instances(response);

                // If all instances stop sending heartbeats at the same time, the subscription keeps
                // them for a while. Keep their service for just as long.
                let has_providers =
                    |name: &String| lookup(name).is_some_and(|instances| !instances.is_empty());
                let previous = self.names.borrow().clone().unwrap_or_default();
                names.extend(previous.into_iter().filter(has_providers));

                let denial = self.find_denial(&registry.client(), &names).await;
                let is_denied = denial.is_some();
                let was_denied = std::mem::replace(&mut *self.denial.lock(), denial).is_some();

                let were_stale = !is_denied && self.are_stale.swap(false, Relaxed);
                let names = Some(names.into_iter().collect());
                self.names.send_if_modified(|current| {
                    let is_new = !is_denied && *current != names;
                    if is_new {
                        *current = names;
                    }
                    is_new || were_stale || is_denied != was_denied
                });
            }
            sleep(NAMES_INTERVAL).await;
        }
    }

    /// The registry omits the services that a client may not read, as if they did not exist.
    /// Returns the reason if that is why one is missing from the new `names`, or why there are
    /// none.
    async fn find_denial(&self, client: &Client, names: &BTreeSet<String>) -> Option<String> {
        let previous = self.names.borrow().clone().unwrap_or_default();
        for name in previous.iter().filter(|name| !names.contains(*name)) {
            if let Err(error) = client.service(name).await
                && !error.is("no_node")
            {
                return Some(format!("cannot read the service {name}: {}", error.message()));
            }
        }
        if !names.is_empty() {
            return None;
        }

        // A client whose grants name only some services is not meant to see the others.
        let folder = match client.namespace() {
            "" => "/services".to_owned(),
            namespace => format!("/ns/{namespace}/services"),
        };
        let error = client.get(&folder, client.reads()).await.err()?;
        let is_closed = error.is("no_auth") && !error.message().contains("roost access grant");
        is_closed.then(|| format!("cannot list the services: {}", error.message()))
    }
}

fn names_with_instances(response: Services) -> BTreeSet<String> {
    let with_instances = response.services.into_iter().filter(|service| service.providers > 0);
    with_instances.map(|service| service.name).collect()
}

/// Waits until an instance list, the set of services or a key changes.
async fn changed(
    lists: &mut watch::Receiver<u64>,
    names: &mut watch::Receiver<Option<Vec<String>>>,
    keys: &mut watch::Receiver<LoadedKeys>,
) {
    tokio::select! {
        _ = lists.changed() => {}
        _ = names.changed() => {}
        _ = keys.changed() => {}
    }
}

/// Coalesces changes that arrive in quick succession. An update is due after a quiet period, or at
/// most `longest` after the first change. Does not read the clock itself.
#[derive(Clone, Debug)]
struct Debounce {
    quiet: Duration,
    longest: Duration,
    /// The times of the first and last change since the previous update.
    pending: Option<(Instant, Instant)>,
}

impl Debounce {
    fn changed(&mut self, now: Instant) {
        let first = self.pending.map_or(now, |(first, _)| first);
        self.pending = Some((first, now));
    }

    /// Returns when the next update is due, or `None` if nothing has changed.
    fn due(&self) -> Option<Instant> {
        let (first, last) = self.pending?;
        Some((last + self.quiet).min(first + self.longest.max(self.quiet)))
    }
}

struct Renderer {
    name: String,
    text: String,
    lookup: Lookup,
    rendered: RenderedInstances,
    services: Arc<AllServices>,
    keys: Arc<TemplateKeys>,
    args: RenderArgs,
    /// Whether stale lists may replace a file that is newer, as `--stale` requests.
    replaces_newer: bool,
    /// The last text written. Pipes and devices cannot be read back for comparison.
    written: Mutex<Option<String>>,
    /// Whether the `--exec` command still has to succeed for the current file.
    command_pending: AtomicBool,
}

/// The outcome of rendering a template that has no errors.
enum Rendering {
    /// The new content of the file.
    Complete(String),
    /// Some of the template's services or keys have not been loaded yet.
    Loading,
    /// The result must not be written, for this reason. For example, the registry denies access to
    /// one of the template's services.
    Denied(String),
}

/// The step at which an update of the output file failed.
#[derive(Debug)]
enum UpdateError {
    /// The file could not be written.
    Write(PathBuf, io::Error),
    /// The file is up to date, but the `--exec` command failed for this reason.
    Command(String),
}

impl fmt::Display for UpdateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UpdateError::Write(path, err) => write!(f, "cannot write {}: {err}", path.display()),
            UpdateError::Command(reason) => f.write_str(reason),
        }
    }
}

impl Renderer {
    /// Renders for the first time, as soon as all services are known. After `limit`, fails with
    /// `--once`, and otherwise prints a warning and keeps waiting.
    async fn render_first(
        &self,
        subscription: &Subscription,
        limit: Duration,
    ) -> Result<(), CliError> {
        let mut changes = subscription.changes();
        let mut names = self.services.names.subscribe();
        let mut keys = self.keys.loaded.subscribe();
        let deadline = Instant::now() + limit;
        let mut has_warned = false;

        loop {
            // Mark the changes as seen before rendering, so that one that arrives meanwhile causes
            // another attempt.
            changes.mark_unchanged();
            names.mark_unchanged();
            keys.mark_unchanged();
            let reason = match self.render(subscription) {
                Err(reason) => return Err(CliError::Local(reason)),
                Ok(Rendering::Complete(text)) => match self.update(&text).await {
                    // Only the command failed. It is retried with the next update.
                    Err(UpdateError::Command(reason)) if !self.args.once => {
                        eprintln!("roost: {reason}");
                        return Ok(());
                    }
                    written => return written.map_err(local),
                },
                Ok(Rendering::Loading) => match subscription.failure() {
                    Some(error) => format!("{NOT_LOADED}: {}", error.message()),
                    None => NOT_LOADED.to_owned(),
                },
                Ok(Rendering::Denied(reason)) => format!("{NOT_LOADED}: {reason}"),
            };

            tokio::select! {
                () = changed(&mut changes, &mut names, &mut keys) => {}
                () = sleep_until(deadline), if self.args.once || !has_warned => {
                    if self.args.once {
                        return Err(CliError::Client(Error::Unreachable(reason)));
                    }
                    eprintln!("roost: {reason}; the file will be written as soon as they have been loaded");
                    has_warned = true;
                }
            }
        }
    }

    /// Re-renders after every change, with debouncing, and confirms the changes that are in effect.
    async fn render_on_change(&self, subscription: &Subscription) {
        let mut changes = subscription.changes();
        let mut names = self.services.names.subscribe();
        let mut keys = self.keys.loaded.subscribe();
        let receipts = subscription.receipts();
        let mut received = receipts.received();
        let start = Instant::now();

        // Start with a pending update, to cover changes since the first render.
        let pending = Some((start, start));
        let quiet = self.args.wait_min;
        let longest = self.args.wait_max;
        let mut debounce = Debounce { quiet, longest, pending };
        let mut retry_at = None;
        let mut pace = UrgentPace::new(quiet, start);
        let mut is_in_effect = false;

        loop {
            // A stream also advances when none of its lists changes, which needs no update.
            let positions = received.borrow_and_update().clone();
            if is_in_effect
                && debounce.pending.is_none()
                && changes.has_changed().is_ok_and(|it| !it)
            {
                receipts.confirm(positions);
            }

            // An instance that has left must not keep receiving requests during the quiet period.
            let mut due = debounce.due();
            let is_urgent = due.is_some() && self.rendered.has_lost_any(&self.lookup);
            if is_urgent {
                due = due.min(Some(pace.next_at()));
            }

            tokio::select! {
                () = changed(&mut changes, &mut names, &mut keys) => debounce.changed(Instant::now()),
                _ = received.changed() => {}
                () = sleep_until(retry_at.unwrap_or(start)), if retry_at.is_some() => {
                    retry_at = None;
                    debounce.changed(Instant::now());
                }
                () = sleep_until(due.unwrap_or(start)), if due.is_some() => {
                    // Any change from now on triggers another update.
                    debounce.pending = None;
                    let started_at = Instant::now();
                    let positions = received.borrow_and_update().clone();
                    let result = match self.render(subscription) {
                        Ok(Rendering::Complete(text)) => {
                            self.update(&text).await.map(|()| true).map_err(|err| err.to_string())
                        }
                        Ok(Rendering::Loading) => Ok(false),
                        Ok(Rendering::Denied(reason)) => Err(format!("the file is not being updated: {reason}")),
                        Err(reason) => Err(reason),
                    };

                    pace.record_update(started_at, Instant::now(), is_urgent);
                    is_in_effect = result == Ok(true);
                    if is_in_effect {
                        receipts.confirm(positions);
                    }

                    retry_at = None;
                    if let Err(reason) = result {
                        retry_at = Some(Instant::now() + RETRY_AFTER);
                        eprintln!("roost: {reason}; retrying in {} s", RETRY_AFTER.as_secs());
                    }
                }
            }
        }
    }

    fn render(&self, subscription: &Subscription) -> Result<Rendering, String> {
        let services = self.services.clone();
        let names: ServiceNames = Arc::new(move || {
            services.requested.notify_one();
            services.names.borrow().clone()
        });
        let keys = self.keys.functions(&self.args.of.namespace);

        let lookup = self.rendered.record(&self.lookup);
        let rendered = template::render(&self.name, &self.text, (&lookup, &names), &keys);
        self.keys.follow_used(&keys, matches!(rendered, Ok(Some(_))));

        // The subscription keeps the last list of a service that it may no longer read.
        for service in self.rendered.services() {
            if let Some(error) = subscription.denial(&service) {
                let reason = format!("cannot read the service {service}: {}", error.message());
                return Ok(Rendering::Denied(reason));
            }
            if let Some(reason) = self.check_hidden_instances(subscription, &service) {
                return Ok(Rendering::Denied(reason));
            }
        }
        if let Some(reason) = self.services.denial.lock().clone() {
            return Ok(Rendering::Denied(reason));
        }

        let Some(text) = rendered? else { return Ok(Rendering::Loading) };
        if self.would_roll_back(subscription, &text) {
            let reason = "no node has a quorum, and the existing file may be newer than their \
                          lists: pass --stale to replace it anyway";
            return Ok(Rendering::Denied(reason.to_owned()));
        }
        Ok(Rendering::Complete(text))
    }

    /// Returns whether `text` comes from stale lists, and would replace a different file that an
    /// earlier run may have written from newer ones.
    fn would_roll_back(&self, subscription: &Subscription, text: &str) -> bool {
        let services = self.rendered.services().into_iter();
        let ages = services.filter_map(|service| subscription.stale_start_age(&service));
        let names_age = self.services.are_stale.load(Relaxed).then_some(Duration::MAX);
        let Some(age) = ages.chain(names_age).max() else { return false };

        let output = &self.args.output;
        if self.replaces_newer || is_special(output) || is_stdout(output) {
            return false;
        }
        let Ok(modified) = fs::metadata(output).and_then(|file| file.modified()) else {
            return false;
        };
        modified.elapsed().unwrap_or_default() < age
            && fs::read(output).is_ok_and(|old| !old.is_empty() && old != text.as_bytes())
    }

    /// Returns why `service` cannot be rendered, if access control lists hide all of its instances.
    ///
    /// If they hide only some, this warns instead. Otherwise any one provider could keep the file
    /// from being updated.
    fn check_hidden_instances(&self, subscription: &Subscription, service: &str) -> Option<String> {
        let hidden = subscription.hidden_count(service);
        if hidden == 0 {
            return None;
        }

        let cause = format!("access control lists hide {hidden} of its instances");
        if subscription.providers(service).is_ok_and(|providers| !providers.is_guarded) {
            eprintln!("roost: the list of the service {service} is incomplete: {cause}");
            return None;
        }
        Some(format!("cannot read the service {service}: {cause}"))
    }

    /// Writes the file and runs the command, unless the file already contains `text`. A command
    /// that failed earlier, in this process or a previous one, runs again even then.
    async fn update(&self, text: &str) -> Result<(), UpdateError> {
        let output = &self.args.output;
        let is_unchanged = if is_special(output) || is_stdout(output) {
            self.written.lock().as_deref() == Some(text)
        } else {
            fs::read(output).is_ok_and(|current| current == text.as_bytes())
        };

        let marker = self.args.exec.as_ref().and_then(|_| pending_marker(output));
        if !is_unchanged {
            // Create the marker first, in case this process is killed before the command has run.
            // This is best effort, because the directory may be read-only.
            if let Some(marker) = &marker {
                let _ = fs::File::create_new(marker);
            }
            self.write_file(text).await?;
            self.command_pending.store(self.args.exec.is_some(), Relaxed);
        } else if marker.as_ref().is_some_and(|marker| marker.exists()) {
            self.command_pending.store(true, Relaxed);
        }

        match &self.args.exec {
            Some(command) if self.command_pending.load(Relaxed) => {
                execute_command(command).await?;
                self.command_pending.store(false, Relaxed);
                if let Some(marker) = &marker {
                    // A leftover marker only causes the command to run again.
                    let _ = fs::remove_file(marker);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    async fn write_file(&self, text: &str) -> Result<(), UpdateError> {
        let output = &self.args.output;
        let path = output.clone();
        let new = text.to_owned();
        // Opening a pipe blocks until it has a reader.
        let writing = tokio::task::spawn_blocking(move || replace(&path, &new)).await;
        let written = writing.unwrap_or_else(|err| Err(io::Error::other(err)));
        written.map_err(|err| UpdateError::Write(output.clone(), err))?;
        *self.written.lock() = Some(text.to_owned());
        Ok(())
    }
}

/// Returns the file whose existence tells a later run that the `--exec` command has not succeeded
/// for `output` yet. It is hidden, so that patterns such as `conf.d/*` do not include it.
///
/// Pipes and devices need no marker, because every run writes to them.
fn pending_marker(output: &Path) -> Option<PathBuf> {
    if is_special(output) || is_stdout(output) {
        return None;
    }
    let name = output.file_name()?.to_string_lossy();
    Some(output.with_file_name(format!(".{name}.roost-pending")))
}

/// The maximum length of a chain of symbolic links.
const LINKS_MAX: usize = 40;

/// Replaces a file's content, preserving its owner and permissions. For a symbolic link, replaces
/// the target.
///
/// The replacement is atomic, unless the file is itself a mount point (as in containers) or its
/// directory is read-only. Such a file is overwritten in place.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    if is_stdout(path) {
        let mut stdout = io::stdout().lock();
        return stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
    }
    if is_special(path) {
        return fs::OpenOptions::new().write(true).open(path)?.write_all(text.as_bytes());
    }

    let path = resolve_links(path);
    match replace_atomically(&path, text) {
        Err(err) if is_not_replaceable(&err) && path.is_file() => overwrite(&path, text),
        result => result,
    }
}

/// Returns whether `path` refers to this process's stdout. Even if stdout is a regular file, it
/// must not be replaced, because others write to it too.
fn is_stdout(path: &Path) -> bool {
    ["/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"].iter().any(|stdout| path == Path::new(stdout))
}

/// Returns whether `path` is a pipe or device, which can be written to but not replaced.
fn is_special(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}

/// Follows symbolic links to their final target, which need not exist.
fn resolve_links(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let Ok(link) = fs::read_link(&path) else { break };
        path = path.parent().unwrap_or(Path::new("")).join(link);
    }
    path
}

/// Returns whether `err` means that the file cannot be replaced by a rename.
fn is_not_replaceable(err: &io::Error) -> bool {
    matches!(
        err.kind(),
        ErrorKind::ResourceBusy
            | ErrorKind::PermissionDenied
            | ErrorKind::ReadOnlyFilesystem
            | ErrorKind::CrossesDevices
    )
}

/// Writes a temporary file next to `path` and renames it into place.
fn replace_atomically(path: &Path, text: &str) -> io::Result<()> {
    let dir = parent_dir(path);
    if !dir.exists() {
        let message = format!("directory {} does not exist", dir.display());
        return Err(io::Error::new(ErrorKind::NotFound, message));
    }

    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    file.write_all(text.as_bytes())?;
    match fs::metadata(path) {
        Ok(existing) => {
            // Best effort: only root can change the owner. Other users either own the file already
            // or cannot preserve its owner.
            let _ = chown(file.path(), Some(existing.uid()), Some(existing.gid()));
            fs::set_permissions(file.path(), existing.permissions())?;
        }
        Err(_) => fs::set_permissions(file.path(), fs::Permissions::from_mode(0o644))?,
    }

    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}

fn overwrite(path: &Path, text: &str) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().write(true).open(path)?;
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    file.sync_all()
}

async fn execute_command(command: &str) -> Result<(), UpdateError> {
    let result = timeout(EXEC_TIMEOUT, shell::run(command, false)).await.unwrap_or_else(|_| {
        Err(format!("{command:?} took longer than {} s and was killed", EXEC_TIMEOUT.as_secs()))
    });
    result.map_err(UpdateError::Command)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

    use nix::sys::stat::Mode;
    use nix::unistd::mkfifo;

    use super::{Debounce, Duration, Instant, overwrite, replace};

    #[test]
    fn replacing_through_a_link_keeps_the_link_and_the_permissions() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        fs::create_dir(path("real")).unwrap();
        symlink("real/file", path("link")).unwrap();
        symlink(path("link"), path("outer")).unwrap();

        // The links start out dangling.
        replace(&path("outer"), "one").unwrap();
        fs::set_permissions(path("real/file"), fs::Permissions::from_mode(0o640)).unwrap();
        replace(&path("outer"), "two").unwrap();

        assert!(path("outer").is_symlink() && path("link").is_symlink());
        assert_eq!(fs::read_to_string(path("real/file")).unwrap(), "two");
        assert_eq!(fs::metadata(path("real/file")).unwrap().mode() & 0o777, 0o640);
        assert_eq!(
            fs::read_dir(path("real")).unwrap().count(),
            1,
            "no other files are left in the directory"
        );
    }

    #[test]
    fn a_pipe_is_written_to_and_stays() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pipe");
        mkfifo(&path, Mode::S_IRWXU).unwrap();
        let reader = std::thread::spawn({
            let path = path.clone();
            move || fs::read_to_string(path).unwrap()
        });

        replace(&path, "text").unwrap();
        assert_eq!(reader.join().unwrap(), "text");
        assert!(!fs::metadata(&path).unwrap().is_file());
    }

    #[test]
    fn a_file_that_cannot_be_replaced_is_overwritten_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "a long text").unwrap();
        let before = fs::metadata(&path).unwrap().ino();

        overwrite(&path, "short").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "short");
        assert_eq!(fs::metadata(&path).unwrap().ino(), before);
    }

    /// Simulates changes at the given times. Returns the time of each update, and how many changes
    /// it covered in total. Times are in milliseconds.
    fn simulate_updates(changes: &[u64]) -> Vec<(u128, usize)> {
        let quiet = Duration::from_secs(1);
        let longest = Duration::from_secs(10);
        let mut debounce = Debounce { quiet, longest, pending: None };
        let start = Instant::now();
        let since_start = |due: Instant| (due - start).as_millis();
        assert_eq!(debounce.due(), None);

        let mut updates = Vec::new();
        for (seen, &offset_ms) in changes.iter().enumerate() {
            let now = start + Duration::from_millis(offset_ms);
            if let Some(due) = debounce.due().filter(|&due| due <= now) {
                updates.push((since_start(due), seen));
                debounce.pending = None;
            }
            debounce.changed(now);
        }

        if let Some(due) = debounce.due() {
            updates.push((since_start(due), changes.len()));
        }
        updates
    }

    #[test]
    fn a_burst_of_changes_causes_one_update() {
        let burst: Vec<u64> = (0..100).map(|index| index * 10).collect();
        assert_eq!(simulate_updates(&burst), [(1_990, 100)]);
    }

    #[test]
    fn constant_changes_update_at_the_maximum_wait_and_single_ones_at_the_minimum() {
        let steady: Vec<u64> = (0..400).map(|index| index * 100).collect();
        let times: Vec<u128> = simulate_updates(&steady).iter().map(|&(time, _)| time).collect();
        assert_eq!(times, [10_000, 20_000, 30_000, 40_000]);
        assert_eq!(simulate_updates(&[0, 5_000]), [(1_000, 1), (6_000, 2)]);
    }
}
