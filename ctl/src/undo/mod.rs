//! The `undo` command.

mod print;
mod saved;

use std::io::IsTerminal;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::{ArgGroup, Args};
use jiff::Timestamp;
use quorate_archive::{ChangePage, ChangeQuery};
use quorate_client::{Outcome, Reason};
use quorate_process::note;
use quorate_undo::{
    BatchLimit, ChangeReader, Decision, Mistake, MistakeSearch, PlannedKey, RemoteArchive, Scan, UNCERTAINTY_MAX_US,
    UndoChoices, UndoRun,
};
use serde_json::Value;

use crate::OutputFormat;
use crate::changes::text::{self, Point};
use crate::changes::{ArchiveArgs, KeySelection};
use crate::invocation::Invocation;
use crate::options::WritePolicy;
use crate::usage::UsageError;

/// A warning is printed if the mapping from a target time to a revision is more uncertain than this. A restore prints the same kind of
/// warning.
const UNCERTAINTY_WARNING_US: u64 = 2_000_000;

#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("mistake").required(true).args(["revision", "to_revision", "to_time"])))]
pub struct UndoArgs {
    #[command(flatten)]
    selection: KeySelection,
    /// Undo the changes of this revision or range of revisions, as `history` lists them
    #[arg(long, value_name = "FIRST[-LAST]", value_parser = text::parse_revisions)]
    revision: Option<RangeInclusive<i64>>,
    /// The last good revision. With --until, all later changes up to that point are undone. Otherwise either the next write or the
    /// later deletions are undone, whichever affects more keys
    #[arg(long, value_name = "REVISION", value_parser = text::parse_revision)]
    to_revision: Option<i64>,
    /// Like --to-revision, for a time such as 2027-01-31T12:00:00Z
    // A relative duration is not accepted, because it would select different writes each time the command is repeated.
    #[arg(long, value_name = "TIME", value_parser = text::parse_time)]
    to_time: Option<Timestamp>,
    /// Undo all changes after --to-revision or --to-time, up to this revision or time
    #[arg(long, value_name = "REVISION|TIME", conflicts_with = "revision", value_parser = text::parse_point)]
    until: Option<Point>,
    /// Undo only the deletions in the range, and keep all other writes
    #[arg(long)]
    only_deletions: bool,
    /// Also overwrite keys that changed after the mistake, if they changed no later than this revision [default: now, or the start of
    /// an earlier attempt]
    #[arg(long, value_name = "REVISION", num_args = 0..=1, require_equals = true, value_parser = text::parse_revision)]
    overwrite: Option<Option<i64>>,
    /// Restore keys whose lease has ended, as permanent keys
    #[arg(long)]
    without_lease: bool,
    /// Print the preview and write nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Write without asking for confirmation
    #[arg(short, long)]
    yes: bool,
    /// List every key instead of the first ten of each kind
    #[arg(long)]
    all: bool,
    /// Write at most this many keys in one transaction
    #[arg(long, value_name = "COUNT", default_value_t = 16_384, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    batch_keys: u32,
    /// Save the changes to this file, so that the undo can resume after a compaction. If the file exists, read the changes from it
    #[arg(long, value_name = "FILE")]
    changes_file: Option<PathBuf>,
    #[command(flatten)]
    policy: WritePolicy,
    #[command(flatten)]
    archive: ArchiveArgs,
}

/// Error context that indicates that the undo failed after writing some of its keys.
#[derive(Debug, thiserror::Error)]
#[error("the undo did not finish; fix the cause of the error, then run the command again")]
pub(crate) struct PartlyUndone;

impl UndoArgs {
    pub(crate) async fn run(&self, invocation: &Invocation, remote: Option<&dyn RemoteArchive>) -> Result<()> {
        if self.only_deletions && self.revision.is_none() && self.until.is_none() {
            return Err(
                UsageError::new("--only-deletions needs a range: add --until, or use --revision FIRST-LAST").into()
            );
        }
        let reader = self.archive.reader(invocation, &self.selection, remote).await?;
        let mistake = self.mistake(&reader).await?;
        let mut run = self.prepare(reader, &mistake).await?;
        let previewed = run.plan();
        let printed = match invocation.format {
            OutputFormat::Simple => {
                invocation.format.print_lines(print::preview_text(&run, &previewed, self.all), &Value::Null)
            }
            OutputFormat::Json => invocation.format.print("", &print::preview_json(&run, &previewed)),
        };
        if self.dry_run {
            return printed;
        }
        // Convert the error to text, because a broken-pipe error would make the command exit with success.
        printed.map_err(|error| anyhow!("{error}; nothing was written"))?;
        let mut result = Ok(());
        if print::with_decision(&previewed, Decision::Write).next().is_some() {
            self.confirm().await?;
            note(&self.resume_hint(&run));
            result = run.execute(&self.policy.apply(invocation.client().await?)).await;
        } else if invocation.format == OutputFormat::Simple {
            return Ok(());
        }
        self.report(invocation.format, &run, &previewed, result)
    }

    async fn mistake(&self, reader: &ChangeReader<'_>) -> Result<Mistake> {
        let (first, last) = if let Some(revisions) = &self.revision {
            (*revisions.start(), Some(*revisions.end()))
        } else {
            let good = match self.to_time {
                Some(time) => revision_at(reader, "--to-time", time).await?,
                None => self.to_revision.unwrap_or_default(),
            };
            let last = match self.until {
                Some(Point::Time(time)) => Some(revision_at(reader, "--until", time).await?),
                Some(Point::Revision(revision)) => Some(revision),
                None => None,
            };
            (good + 1, last)
        };
        let (highest, newest) = (last.unwrap_or_default().max(first - 1), reader.last_revision);
        if highest > newest {
            let message =
                format!("revision {highest} does not exist: the newest is {newest}; `history` lists the revisions");
            return Err(UsageError::new(message).into());
        }
        match last {
            Some(last) if last < first => {
                let message = format!(
                    "--until resolves to revision {last}, which is not after revision {}: specify a later --until",
                    first - 1
                );
                Err(UsageError::new(message).into())
            }
            Some(last) => Ok(Mistake::Revisions { revisions: first..=last, only_deletions: self.only_deletions }),
            None => Ok(Mistake::NextWrite { after: first - 1 }),
        }
    }

    /// Reads the mistaken writes and all later changes, and plans the undo.
    async fn prepare(&self, mut reader: ChangeReader<'_>, mistake: &Mistake) -> Result<UndoRun> {
        let mut search = MistakeSearch::new(mistake, self.overwrite.is_some());
        let gaps = self.read_changes(&mut reader, mistake, &mut search).await?;
        if !search.has_found_mistake() {
            let span = match mistake {
                Mistake::Revisions { revisions, .. } => format!("in {}", text::named_revisions(revisions)),
                _ => format!("after revision {}", mistake.first_revision() - 1),
            };
            let verb = if self.only_deletions { "deleted" } else { "changed" };
            bail!("no selected key was {verb} {span}: check `history`{}", self.selection.prefix_hint());
        }
        let ledger = search.finish();
        if ledger.includes_transaction {
            note(
                "warning: the changes to undo include a cross-cluster transaction, whose writes to other clusters are not undone",
            );
        }
        let (position, is_continuous) = (reader.last_revision, gaps.is_empty() && !reader.is_earlier_history);
        let overwrite_until = match self.overwrite {
            None => 0,
            Some(Some(revision)) => revision.min(reader.live.head.revision),
            Some(None) => ledger.default_overwrite_limit(reader.live.head.revision),
        };
        let mut run = UndoRun {
            live: reader.live,
            ledger,
            choices: UndoChoices { overwrite_until, without_lease: self.without_lease, ..UndoChoices::default() },
            position,
            limit: BatchLimit::of_keys(self.batch_keys as usize),
            transactions: 0,
            has_uncounted_writes: false,
        };
        if !is_continuous {
            note(
                "warning: some later changes are unknown, so a key that was later created and deleted again is not detected as a conflict",
            );
            run.read_keys().await?;
        }
        run.check_leases().await?;
        Ok(run)
    }

    /// Reads the changes into the ledger. Fails if any of the changes to undo are unavailable. Otherwise returns the ranges of later
    /// revisions whose changes could not be read.
    async fn read_changes(
        &self,
        reader: &mut ChangeReader<'_>,
        mistake: &Mistake,
        search: &mut MistakeSearch,
    ) -> Result<Vec<RangeInclusive<i64>>> {
        // Omit the dataset ID from the backup history's name. The first backup assigns that ID, so it can change between two attempts
        // of the undo.
        let history = format!("{:x}-{}", reader.history.cluster_id, reader.history.incarnation);
        let query = ChangeQuery { history, first_revision: mistake.first_revision(), ..reader.query() };
        let loaded = self.changes_file.as_ref().map(|path| saved::load(path, &query)).transpose()?.flatten();
        let (first, last) =
            (loaded.as_ref().map_or(query.first_revision, |page| page.last_revision + 1), reader.last_revision);
        ensure!(
            first - 1 <= last,
            "--changes-file contains revision {}, which this cluster has not reached",
            first - 1
        );
        loaded.iter().flat_map(|page| &page.revisions).for_each(|changes| search.apply(changes));

        let (new_file, mut read) = (self.changes_file.as_ref().filter(|_| loaded.is_none()), Vec::new());
        let mut scan = Scan::new(first, true, |changes| {
            search.apply(&changes);
            read.extend(new_file.map(|_| changes));
        });
        reader.read(&mut scan, last, false).await?;
        let gaps = scan.gaps;
        let needed_until = match mistake {
            Mistake::Revisions { revisions, .. } => *revisions.end(),
            _ => loaded.map_or(last, |page| page.last_revision),
        };
        if let Some(gap) = gaps.first().filter(|gap| *gap.start() <= needed_until) {
            bail!(reader.explain(&(*gap.start()..=needed_until.min(*gap.end()))).await?);
        }
        if let Some(path) = new_file.filter(|_| search.has_found_mistake()) {
            let last_revision = gaps.first().map_or(last, |gap| gap.start() - 1);
            read.retain(|changes| changes.revision <= last_revision);
            saved::store(
                path,
                &query,
                &ChangePage { first_revision: first, last_revision, revisions: read, ..ChangePage::default() },
            )?;
        }
        Ok(gaps)
    }

    async fn confirm(&self) -> Result<()> {
        if self.yes {
            return Ok(());
        }
        if !std::io::stdin().is_terminal() {
            return Err(UsageError::new(
                "nothing was written: add --yes to make these writes, or --dry-run to only list them",
            )
            .into());
        }
        note("Make these writes? [y/N]");
        let answer = tokio::task::spawn_blocking(|| std::io::stdin().lines().next().transpose()).await??;
        let is_confirmed = answer.is_some_and(|answer| matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"));
        ensure!(is_confirmed, "cancelled; nothing was written");
        Ok(())
    }

    /// Returns the flags that select the same keys in a repeated command, independently of times and of the current revision.
    fn resume_hint(&self, run: &UndoRun) -> String {
        let mut flags = match &run.ledger.mistake {
            Mistake::Revisions { revisions, .. } => format!("--revision {}", text::revisions(revisions)),
            Mistake::NextWrite { .. }
                if let Some(revisions) =
                    run.ledger.mistaken_revisions.as_ref().filter(|_| self.overwrite.is_none()) =>
            {
                format!("--revision {}", text::revisions(revisions))
            }
            open_ended => format!("--to-revision {}", open_ended.first_revision() - 1),
        };
        if self.overwrite.is_some() {
            flags += &format!(" --overwrite={}", run.choices.overwrite_until);
        }
        format!("writing the keys; if the undo is interrupted, resume by running the command with {flags}")
    }

    /// Prints what was written. If there is an error, adds the context that determines the exit status.
    fn report(&self, format: OutputFormat, run: &UndoRun, previewed: &[PlannedKey], result: Result<()>) -> Result<()> {
        let plan = run.plan();
        let failed_call = result.as_ref().err().and_then(|error| error.downcast_ref::<quorate_client::Error>());
        let (outcome, reason) =
            (failed_call.map(quorate_client::Error::outcome), failed_call.map(quorate_client::Error::reason));
        // A transaction that waits for a locked key can time out with an unknown outcome. That case does not count as unknown here,
        // because the change history has since shown whether the transaction was applied.
        let is_unknown = outcome == Some(Outcome::Unknown) && reason != Some(Reason::KeyLocked);
        let mut printed = Ok(());
        if !is_unknown && !run.has_uncounted_writes {
            let (lines, json) = print::result(run, previewed, &plan, self.all);
            printed = format.print_lines(lines, &json);
        }
        if reason == Some(Reason::NoSpace) {
            note(
                "raise the quota to continue; do not compact first, because without a log archive or --changes-file the values to restore would be lost",
            );
        }
        let has_written = run.transactions > 0 || run.has_uncounted_writes;
        let is_complete = print::with_decision(&plan, Decision::Write).next().is_none();
        match result {
            Ok(()) => printed,
            Err(_) if is_unknown && !has_written => result.context("run the command again to complete the undo"),
            Err(_) if has_written && !(is_complete && outcome == Some(Outcome::Applied)) => {
                result.context(PartlyUndone)
            }
            Err(_) => result,
        }
    }
}

async fn revision_at(reader: &ChangeReader<'_>, flag: &str, time: Timestamp) -> Result<i64> {
    if time > Timestamp::now() {
        return Err(UsageError::new(format!("{flag} {time} is in the future: check the time zone")).into());
    }
    let remedy = "find the revision with `history`, and use --revision";
    let known = reader.revision_at(text::unix_us(time)).await?;
    let at = known.with_context(|| {
        format!("{flag} {time}: neither the member nor a log archive has revision timestamps that old: {remedy}")
    })?;
    ensure!(
        at.uncertainty_us <= UNCERTAINTY_MAX_US,
        "{flag} {time}: the time of the writes after revision {} is not known: {remedy}",
        at.revision
    );
    if at.uncertainty_us > UNCERTAINTY_WARNING_US {
        let (revision, seconds) = (at.revision, at.uncertainty_us.div_ceil(1_000_000));
        note(&format!(
            "warning: {flag} {time}: the writes after revision {revision} may have begun up to {seconds}s before this time"
        ));
    }
    Ok(at.revision)
}
