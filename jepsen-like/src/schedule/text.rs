//! Formats and parses the text form of schedules.

use std::fmt::{self, Display};
use std::str::FromStr;

use super::{Family, Fault, Group, NodeRef, Party, Scenario, Schedule, Step};

/// Formats milliseconds as seconds, such as `2s` or `2.5s`.
fn format_secs(ms: u64) -> String {
    match ms % 1_000 {
        0 => format!("{}s", ms / 1_000),
        rest => format!("{}.{}s", ms / 1_000, format!("{rest:03}").trim_end_matches('0')),
    }
}

fn join_words<T: Display>(parts: &[T]) -> String {
    parts.iter().map(T::to_string).collect::<Vec<_>>().join(" ")
}

fn join_sites(sites: &[u8]) -> String {
    join_words(&sites.iter().map(|site| format!("c{site}")).collect::<Vec<_>>())
}

impl Display for NodeRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NodeRef::Number(node) => write!(f, "n{node}"),
            NodeRef::Leader => f.write_str("leader"),
            NodeRef::Follower => f.write_str("follower"),
            NodeRef::Last => f.write_str("last"),
        }
    }
}

impl Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Party::Node(who) => who.fmt(f),
            Party::Clients(NodeRef::Number(site)) => write!(f, "c{site}"),
            Party::Clients(role) => write!(f, "c-{role}"),
        }
    }
}

impl Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Group::Of(parties) => f.write_str(&join_words(parties)),
            Group::Rest => f.write_str("rest"),
        }
    }
}

impl Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Kill(nodes) => write!(f, "kill {}", join_words(nodes)),
            Fault::KillAll => f.write_str("kill-all"),
            Fault::Wipe(node) => write!(f, "wipe {node}"),
            Fault::Pause(nodes) => write!(f, "pause {}", join_words(nodes)),
            Fault::Partition(groups) => {
                let groups: Vec<String> = groups.iter().map(Group::to_string).collect();
                write!(f, "partition {}", groups.join(" | "))
            }
            Fault::OneWay { from, to } => write!(f, "one-way {from} -> {to}"),
            Fault::Block { from, to } => write!(f, "block {from} -> {to}"),
            Fault::Bridge(node) => write!(f, "bridge {node}"),
            Fault::Ring => f.write_str("ring"),
            Fault::Delay { parties, ms, jitter_ms } => {
                write!(f, "delay {} {ms}ms jitter {jitter_ms}ms", join_words(parties))
            }
            Fault::Loss { parties, percent } => {
                write!(f, "loss {} {percent}%", join_words(parties))
            }
            Fault::Slow { parties, kb_per_second } => {
                write!(f, "slow {} {kb_per_second}kB/s", join_words(parties))
            }
            Fault::Duplicate { nodes, percent } => {
                write!(f, "duplicate {} {percent}%", join_words(nodes))
            }
            Fault::Reorder { nodes, percent, ms } => {
                write!(f, "reorder {} {percent}% {ms}ms", join_words(nodes))
            }
            Fault::Mtu { node, bytes } => write!(f, "mtu {node} {bytes}"),
            Fault::Clock { node, ms } => {
                let sign = if *ms < 0 { '-' } else { '+' };
                write!(f, "clock {node} {sign}{}", format_secs(ms.unsigned_abs()))
            }
            Fault::Rate { node, percent } => write!(f, "rate {node} {percent}%"),
            Fault::FsyncFail(node) => write!(f, "fsync-fail {node}"),
            Fault::FsyncSlow { node, ms } => write!(f, "fsync-slow {node} {ms}ms"),
            Fault::FsyncHang(node) => write!(f, "fsync-hang {node}"),
            Fault::StderrBlock(nodes) => write!(f, "stderr-block {}", join_words(nodes)),
            Fault::DiskFull(node) => write!(f, "disk-full {node}"),
            Fault::PowerCut(nodes) => write!(f, "power-cut {}", join_words(nodes)),
            Fault::PowerCutAll => f.write_str("power-cut-all"),
            Fault::Tear { node, bytes } => write!(f, "tear {node} {bytes}"),
            Fault::Flip { node, bits } => write!(f, "flip {node} {bits}"),
            Fault::Leave(node) => write!(f, "leave {node}"),
            Fault::Transfer(node) => write!(f, "transfer {node}"),
            Fault::Copy(node) => write!(f, "copy {node}"),
            Fault::CrashProviders(sites) => write!(f, "crash-providers {}", join_sites(sites)),
            Fault::HangProviders(sites) => write!(f, "hang-providers {}", join_sites(sites)),
        }
    }
}

impl Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {} for {} {}", format_secs(self.at_ms), format_secs(self.for_ms), self.fault)
    }
}

impl Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Schedule { seed, nodes, duration_ms, families, scenario, steps } = self;
        write!(f, "schedule seed {seed} nodes {nodes} duration {}", format_secs(*duration_ms))?;
        if *scenario != Scenario::Random {
            write!(f, " scenario {scenario}")?;
        } else if *families != Family::defaults() {
            f.write_str(" from")?;
            for family in families {
                write!(f, " {family}")?;
            }
        }
        writeln!(f)?;

        for step in steps {
            writeln!(f, "{step}")?;
        }
        Ok(())
    }
}

/// Parses a duration such as `2s`, `2.5s` or `250ms` into milliseconds.
pub(crate) fn parse_ms(word: &str) -> Result<u64, String> {
    let invalid = || format!("{word:?} is not a time: expected 2s, 2.5s or 250ms");
    if let Some(ms) = word.strip_suffix("ms") {
        return ms.parse().map_err(|_| invalid());
    }

    let text = word.strip_suffix('s').ok_or_else(invalid)?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    if fraction.is_empty()
        || fraction.len() > 3
        || !fraction.bytes().all(|byte| byte.is_ascii_digit())
    {
        return Err(invalid());
    }

    let whole: u64 = whole.parse().map_err(|_| invalid())?;
    let fraction: u64 = format!("{fraction:0<3}").parse().map_err(|_| invalid())?;
    whole.checked_mul(1_000).and_then(|ms| ms.checked_add(fraction)).ok_or_else(invalid)
}

impl FromStr for NodeRef {
    type Err = String;

    fn from_str(word: &str) -> Result<NodeRef, String> {
        match (word, word.strip_prefix('n').map(str::parse)) {
            ("leader", _) => Ok(NodeRef::Leader),
            ("follower", _) => Ok(NodeRef::Follower),
            ("last", _) => Ok(NodeRef::Last),
            (_, Some(Ok(node @ 1..=9))) => Ok(NodeRef::Number(node)),
            _ => {
                Err(format!("{word:?} is not a node: expected n1 to n9, leader, follower or last"))
            }
        }
    }
}

impl FromStr for Party {
    type Err = String;

    fn from_str(word: &str) -> Result<Party, String> {
        let Some(rest) = word.strip_prefix('c') else { return word.parse().map(Party::Node) };
        let who = match rest.strip_prefix('-') {
            Some(role) => role.parse(),
            None => format!("n{rest}").parse(),
        };
        who.map(Party::Clients).map_err(|_| {
            format!("{word:?} is not a client group: expected c1 to c9, c-leader or c-follower")
        })
    }
}

/// Parses a non-empty list of nodes or parties.
fn parse_list<T: FromStr<Err = String>>(words: &[&str]) -> Result<Vec<T>, String> {
    match words {
        [] => Err("no nodes or clients are specified".into()),
        words => words.iter().map(|word| word.parse()).collect(),
    }
}

/// Parses the sites of providers. Their lives are planned before there is a leader, so roles cannot
/// select them.
fn parse_sites(words: &[&str]) -> Result<Vec<u8>, String> {
    let site = |party| match party {
        Party::Clients(NodeRef::Number(site)) => Ok(site),
        other => Err(format!("`{other}` cannot select providers: expected c1 to c9")),
    };
    parse_list(words)?.into_iter().map(site).collect()
}

fn parse_group(words: &[&str]) -> Result<Group, String> {
    match words {
        ["rest"] => Ok(Group::Rest),
        words => parse_list(words).map(Group::Of),
    }
}

impl FromStr for Fault {
    type Err = String;

    fn from_str(text: &str) -> Result<Fault, String> {
        let spaced = text.replace('|', " | ").replace("->", " -> ");
        let words: Vec<&str> = spaced.split_whitespace().collect();
        match &words[..] {
            ["kill", nodes @ ..] => Ok(Fault::Kill(parse_list(nodes)?)),
            ["kill-all"] => Ok(Fault::KillAll),
            ["wipe", node] => Ok(Fault::Wipe(node.parse()?)),
            ["pause", nodes @ ..] => Ok(Fault::Pause(parse_list(nodes)?)),
            ["partition", sides @ ..] => {
                let groups: Vec<Group> =
                    sides.split(|word| *word == "|").map(parse_group).collect::<Result<_, _>>()?;
                let rests = groups.iter().filter(|group| **group == Group::Rest).count();
                if groups.len() < 2 || rests > 1 {
                    return Err(
                        "a partition needs two or more groups, and at most one of them may \
                             be `rest`"
                            .into(),
                    );
                }
                Ok(Fault::Partition(groups))
            }
            ["one-way", from, "->", to] => {
                Ok(Fault::OneWay { from: from.parse()?, to: to.parse()? })
            }
            ["block", from, "->", to] => Ok(Fault::Block { from: from.parse()?, to: to.parse()? }),
            ["bridge", node] => Ok(Fault::Bridge(node.parse()?)),
            ["ring"] => Ok(Fault::Ring),
            ["delay", parties @ .., ms, "jitter", jitter] => Ok(Fault::Delay {
                parties: parse_list(parties)?,
                ms: parse_ms(ms)?,
                jitter_ms: parse_ms(jitter)?,
            }),
            ["delay", parties @ .., ms] => {
                Ok(Fault::Delay { ms: parse_ms(ms)?, parties: parse_list(parties)?, jitter_ms: 0 })
            }
            ["loss", parties @ .., percent] => {
                Ok(Fault::Loss { parties: parse_list(parties)?, percent: parse_percent(percent)? })
            }
            ["slow", parties @ .., amount] => {
                let number = amount.strip_suffix("kB/s").and_then(|number| number.parse().ok());
                let kb_per_second = number
                    .filter(|number| *number > 0)
                    .ok_or_else(|| format!("{amount:?} is not a bandwidth: expected 64kB/s"))?;
                Ok(Fault::Slow { parties: parse_list(parties)?, kb_per_second })
            }
            ["duplicate", nodes @ .., percent] => {
                Ok(Fault::Duplicate { nodes: parse_list(nodes)?, percent: parse_percent(percent)? })
            }
            ["reorder", nodes @ .., percent, ms] => Ok(Fault::Reorder {
                nodes: parse_list(nodes)?,
                percent: parse_percent(percent)?,
                ms: parse_ms(ms)?,
            }),
            ["stderr-block", nodes @ ..] => Ok(Fault::StderrBlock(parse_list(nodes)?)),
            ["power-cut", nodes @ ..] => Ok(Fault::PowerCut(parse_list(nodes)?)),
            ["power-cut-all"] => Ok(Fault::PowerCutAll),
            ["crash-providers", sites @ ..] => Ok(Fault::CrashProviders(parse_sites(sites)?)),
            ["hang-providers", sites @ ..] => Ok(Fault::HangProviders(parse_sites(sites)?)),
            [word, node] => parse_node_fault(word, node.parse(), text),
            [word, node, amount] => parse_node_fault_with_amount(word, node.parse(), amount, text),
            _ => Err(unknown_fault(text)),
        }
    }
}

/// Parses a percentage such as `20%`.
fn parse_percent(word: &str) -> Result<u8, String> {
    let number = word.strip_suffix('%').and_then(|number| number.parse().ok());
    let percent = number.filter(|percent| *percent <= 100);
    percent
        .ok_or_else(|| format!("{word:?} is not a percentage: expected a whole number, like 20%"))
}

fn unknown_fault(text: &str) -> String {
    format!(
        "{text:?} is not a fault, or has the wrong arguments: see \"Write a schedule\" in \
         jepsen-like/EXTENDING.md"
    )
}

/// Parses a fault whose only argument is a node. An unknown fault name takes precedence over an
/// invalid `node`.
fn parse_node_fault(
    word: &str,
    node: Result<NodeRef, String>,
    text: &str,
) -> Result<Fault, String> {
    let fault = match word {
        "fsync-fail" => Fault::FsyncFail,
        "fsync-hang" => Fault::FsyncHang,
        "disk-full" => Fault::DiskFull,
        "leave" => Fault::Leave,
        "transfer" => Fault::Transfer,
        "copy" => Fault::Copy,
        _ => return Err(unknown_fault(text)),
    };
    node.map(fault)
}

/// Parses a fault whose arguments are a node and an amount.
fn parse_node_fault_with_amount(
    word: &str,
    node: Result<NodeRef, String>,
    amount: &str,
    text: &str,
) -> Result<Fault, String> {
    let number = || amount.parse::<u32>().ok().filter(|number| *number > 0);
    let invalid = || format!("{amount:?}: expected a number of at least 1");

    match word {
        "clock" => {
            let invalid = || format!("{amount:?} is not a clock jump: expected +10s or -10s");
            let sign = if amount.starts_with('-') { -1 } else { 1 };
            let ms = parse_ms(amount.strip_prefix(['+', '-']).ok_or_else(invalid)?)?;
            Ok(Fault::Clock { node: node?, ms: sign * i64::try_from(ms).map_err(|_| invalid())? })
        }
        "rate" => {
            let percent = amount.strip_suffix('%').and_then(|number| number.parse().ok());
            let percent = percent.filter(|percent| (10..=1_000).contains(percent));
            let invalid = || format!("{amount:?} is not a clock rate: expected 10% to 1000%");
            Ok(Fault::Rate { node: node?, percent: percent.ok_or_else(invalid)? })
        }
        "fsync-slow" => Ok(Fault::FsyncSlow { node: node?, ms: parse_ms(amount)? }),
        "mtu" => Ok(Fault::Mtu { node: node?, bytes: number().ok_or_else(invalid)? }),
        "tear" => Ok(Fault::Tear { node: node?, bytes: number().ok_or_else(invalid)? }),
        "flip" => {
            let bits = number().and_then(|bits| u8::try_from(bits).ok()).ok_or_else(invalid)?;
            Ok(Fault::Flip { node: node?, bits })
        }
        _ => Err(unknown_fault(text)),
    }
}

impl FromStr for Schedule {
    type Err = String;

    /// Parses a schedule, ignoring blank lines and `#` comments. An error includes the line number.
    fn from_str(text: &str) -> Result<Schedule, String> {
        // Some editors on Windows start a file with a byte order mark.
        let text = text.trim_start_matches('\u{feff}');

        let mut schedule: Option<Schedule> = None;
        for (index, line) in text.lines().enumerate() {
            let line = line.split('#').next().unwrap_or(line).trim();
            let with_line = |reason: String| format!("line {}: {reason}", index + 1);
            if line.is_empty() {
                continue;
            }

            match &mut schedule {
                None => schedule = Some(parse_header(line).map_err(with_line)?),
                Some(schedule) => schedule.steps.push(parse_step(line).map_err(with_line)?),
            }
        }

        let mut schedule = schedule.ok_or("the schedule is empty: expected `schedule seed …`")?;
        schedule.steps.sort_by_key(|step| step.at_ms);
        Ok(schedule)
    }
}

fn parse_header(line: &str) -> Result<Schedule, String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let ["schedule", "seed", seed, "nodes", nodes, "duration", duration, ref from @ ..] = words[..]
    else {
        return Err("expected `schedule seed 7 nodes 3 duration 60s` first".into());
    };

    let scenario = match from {
        ["scenario", name] => name.parse()?,
        _ => Scenario::Random,
    };
    let families = match from {
        [] | ["scenario", _] => Family::defaults(),
        ["from", families @ ..] => {
            families.iter().map(|word| word.parse()).collect::<Result<_, _>>()?
        }
        _ => return Err(
            "after the duration: expected nothing, `from` and families, or `scenario` and a name"
                .into(),
        ),
    };

    let seed = seed.parse().map_err(|_| format!("{seed:?} is not a seed"))?;
    let nodes = nodes.parse().ok().filter(|nodes| (1..=9).contains(nodes));
    let nodes = nodes.ok_or("nodes: expected 1 to 9")?;
    let duration_ms = parse_ms(duration)?;
    Ok(Schedule { seed, nodes, duration_ms, families, scenario, steps: Vec::new() })
}

fn parse_step(line: &str) -> Result<Step, String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    match &words[..] {
        ["at", at, "for", length, fault @ ..] => Ok(Step {
            at_ms: parse_ms(at)?,
            for_ms: parse_ms(length)?,
            fault: fault.join(" ").parse()?,
        }),
        _ => Err("expected `at 5s for 3s …`".into()),
    }
}

#[cfg(test)]
mod tests;
