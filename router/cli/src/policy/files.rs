//! Finds and reads the manifests that `-f` names: files, standard input, and directories with everything below them.
//!
//! A file that was named must be a manifest. In a directory, other files are skipped with a note, unless they look as if they
//! were meant to be a policy or a namespace: without that object, the result would be wrong.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use walkdir::WalkDir;
use weft_input::{ReadError, read_text};
use weft_policy::{MAX_OBJECTS, Manifest};

use crate::{Failure, output};

/// The file name for standard input.
const STDIN: &str = "-";
/// The extensions of manifests in a directory, as for kubectl.
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
/// The keys at the top of a document that show that it was meant to be an object, although it has no `kind`.
const OBJECT_KEYS: [&str; 4] = ["apiVersion", "metadata", "spec", "items"];
/// The maximum number of bytes in all files together.
const MAX_BYTES: usize = 32 << 20;
/// The maximum number of entries below the directories.
const MAX_ENTRIES: usize = 100_000;
/// The maximum number of problems, and of notes, that are shown.
const MAX_SHOWN: usize = 50;

/// The problems and notes that a command has found in its files.
#[derive(Debug, Default)]
pub(super) struct Remarks {
    pub(super) problems: Vec<String>,
    pub(super) notes: Vec<String>,
    /// The kinds of objects that the command has no use for.
    pub(super) skipped: BTreeSet<String>,
}

impl Remarks {
    /// Fails with the problems, if there are any. Otherwise prints the notes.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        if !self.problems.is_empty() {
            return Err(Failure::Failed(first_of(self.problems)));
        }
        if !self.skipped.is_empty() {
            self.notes.insert(0, format!("ignored: {}", Vec::from_iter(self.skipped).join(", ")));
        }
        output::eprint_lines(&first_of(self.notes));
        Ok(())
    }
}

/// Joins the first [`MAX_SHOWN`] lines, and counts the others.
pub(super) fn first_of(mut lines: Vec<String>) -> String {
    if let Some(more @ 1..) = lines.len().checked_sub(MAX_SHOWN) {
        lines.splice(MAX_SHOWN.., [format!("and {more} more")]);
    }
    lines.join("\n")
}

/// Passes each object to `take`, with the name of its file.
///
/// # Errors
/// A limit is exceeded, or `take` fails. Everything else is a remark.
pub(super) fn read(
    arguments: &[String],
    mut take: impl FnMut(&str, Manifest, &mut Remarks) -> Result<(), String>,
) -> Result<Remarks, Failure> {
    let mut remarks = Remarks::default();
    let (mut bytes, mut objects) = (0, 0);
    for (path, is_named) in find(arguments, &mut remarks)? {
        let (source, text) = match path.to_str() {
            Some(STDIN) => {
                ("standard input".to_owned(), read_text(Ok(io::stdin()), MAX_BYTES - bytes))
            }
            _ => (path.display().to_string(), read_text(File::open(&path), MAX_BYTES - bytes)),
        };
        let too_many = |limit: String| {
            Failure::Failed(format!("{source}: the files have more than {limit}: name fewer"))
        };
        let text = match text {
            Ok(text) => text,
            Err(ReadError::TooLong(_)) => return Err(too_many(format!("{} MiB", MAX_BYTES >> 20))),
            Err(error) => {
                remarks.problems.push(format!("cannot read {source}: {error}"));
                continue;
            }
        };
        bytes += text.len().min(MAX_BYTES - bytes);
        let must_be_valid = is_named || looks_like_policy(&text);
        let manifests = match weft_policy::manifests(&source, &text) {
            Ok(manifests) => manifests,
            Err(error) if must_be_valid => {
                const HINT: &str = "; if it is a template, pass the output of `helm template`";
                let hint = if text.contains("{{") { HINT } else { "" };
                remarks.problems.push(format!("{error}{hint}"));
                continue;
            }
            Err(error) => {
                let why = error.reason;
                remarks.notes.push(format!("{source}: skipped, because it is no manifest: {why}"));
                continue;
            }
        };
        let before = objects;
        // The settings of Kustomize and Helm name kinds too, but only in nested fields.
        let is_object = |it: &Manifest| {
            let has = |key: &str| it.value.get(key).is_some();
            is_named || has("kind") || must_be_valid && OBJECT_KEYS.into_iter().any(has)
        };
        for manifest in manifests.filter(is_object) {
            objects += 1;
            if objects > MAX_OBJECTS || remarks.problems.len() + remarks.notes.len() > MAX_ENTRIES {
                return Err(too_many(format!("{MAX_OBJECTS} objects or {MAX_ENTRIES} faults")));
            }
            take(&source, manifest, &mut remarks).map_err(Failure::Failed)?;
        }
        match objects == before {
            true if is_named => remarks.problems.push(format!("{source}: contains no object")),
            true => remarks
                .notes
                .push(format!("{source}: skipped, because it contains no object of Kubernetes")),
            false => {}
        }
    }
    Ok(remarks)
}

/// Returns whether a text has words that only a policy or a Namespace would have. Its syntax may be broken.
fn looks_like_policy(text: &str) -> bool {
    let lines = || text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let words = || {
        let all = lines().flat_map(|line| line.split(|it: char| !it.is_alphanumeric()));
        all.filter(|word| !word.is_empty())
    };
    let is_kind = |word: &str| {
        ["NetworkPolicy", "ClusterNetworkPolicy", "Namespace"]
            .contains(&word.trim_end_matches("List"))
    };
    words().zip(words().skip(1)).any(|(key, value)| key == "kind" && is_kind(value))
        || ["networking.k8s.io/v1", "podSelector"]
            .iter()
            .all(|part| lines().any(|line| line.contains(part)))
}

/// Returns the files in order, each with whether it was named. Hidden directories, such as `.git`, are left out.
fn find(arguments: &[String], remarks: &mut Remarks) -> Result<Vec<(PathBuf, bool)>, Failure> {
    let (mut files, mut seen, mut entries) = (Vec::new(), BTreeSet::new(), 0);
    for argument in arguments {
        if argument.contains("://") {
            remarks.problems.push(format!(
                "{argument}: weft downloads nothing: run `curl -fsSL URL | weft policy ... -f -`"
            ));
            continue;
        } else if argument == STDIN || !Path::new(argument).is_dir() {
            files.push((PathBuf::from(argument), true));
            continue;
        }
        let (before, mut others) = (files.len(), 0);
        let walk = WalkDir::new(argument).follow_links(true).sort_by_file_name().into_iter();
        for entry in walk.filter_entry(|it| {
            it.depth() == 0 || !it.file_name().as_encoded_bytes().starts_with(b".")
        }) {
            entries += 1;
            if entries > MAX_ENTRIES {
                return Err(Failure::Failed(format!(
                    "{argument} has more than {MAX_ENTRIES} entries: name the directories with the manifests"
                )));
            }
            match entry {
                Ok(entry) if entry.file_type().is_dir() => {}
                Ok(entry) if entry.file_type().is_file() && has_extension(entry.path()) => {
                    files.push((entry.into_path(), false))
                }
                Ok(_) => others += 1,
                // Neither error hides a manifest: the files behind a loop of symbolic links were already read,
                // and a dangling link has no target.
                Err(error)
                    if error.io_error().is_none_or(|it| it.kind() == io::ErrorKind::NotFound)
                        && !error.path().is_some_and(has_extension) =>
                {
                    others += 1
                }
                Err(error) => remarks.problems.push(error.to_string()),
            }
        }
        if files.len() == before {
            remarks
                .problems
                .push(format!("{argument}: contains no file that ends with .yaml, .yml or .json"));
        } else if others > 0 {
            remarks.notes.push(format!(
                "{argument}: skipped the files that do not end with .yaml, .yml or .json ({others})"
            ));
        }
    }
    files.retain(|(path, _)| seen.insert(path.canonicalize().unwrap_or_else(|_| path.clone())));
    Ok(files)
}

fn has_extension(path: &Path) -> bool {
    path.extension()
        .is_some_and(|end| EXTENSIONS.iter().any(|known| end.eq_ignore_ascii_case(known)))
}
