//! Checks that the source files of a crate do not import each other in large circles.
//!
//! If `a.rs` imports from `b.rs` and `b.rs` from `a.rs`, neither can be understood without the other. Two or three
//! files that belong together are no problem. But circles grow unnoticed, one import at a time, and in the end no file
//! of a crate can be read on its own: in `z4-tasks` it was once fifty of them.
//!
//! We read the `use` items and the paths that begin with `crate::`. If a module only passes an item on (`pub use`),
//! whoever imports it there depends on the file that defines it, and not on that module. Tests do not count.
//!
//! # Caveats
//! - We look at the text, not at the syntax tree. What a macro produces is not seen.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail};

use crate::workspace;

/// The largest number of files that may import each other in a circle.
const CIRCLE_MAX: usize = 8;

/// Crates that had a larger circle of imports when this check was written, with the number of files in it. Such a
/// circle may become smaller, but not larger.
const LARGER: &[(&str, usize)] = &[("testing/sim", 18)];

/// The path of a module without `crate`, such as `rows::key`. For the crate's root, it is empty.
type Name = String;

/// The path of an imported item, starting at the crate's root.
type Item = Vec<String>;

#[derive(Debug, Default)]
struct Module {
    imports: Vec<Item>,
    /// The items that this module re-exports, by the names that they have in this module.
    exports: BTreeMap<String, Item>,
    /// The words in the module's text, without its imports.
    words: BTreeSet<String>,
}

/// Checks all crates, and returns a line about the largest circle of imports.
///
/// # Errors
/// If a circle has too many files. The message names them.
pub(crate) fn check() -> Result<String> {
    let mut largest = (0, String::new());
    for folder in workspace::load()?.iter().map(|each| each.folder.display().to_string()) {
        let mut modules = BTreeMap::new();
        read(&workspace::root().join(&folder).join("src"), &[], &mut modules)?;
        let circle = circles(&imports(&modules)).into_iter().max_by_key(Vec::len).unwrap_or_default();
        let larger = LARGER.iter().find(|(known, _)| *known == folder);
        let most = larger.map_or(CIRCLE_MAX, |(_, size)| *size);
        if circle.len() > most {
            bail!(
                "{} files of {folder} import each other in a circle, and only {most} may: {}\n\
                 Move what several of them need to a file that imports none of them.",
                circle.len(),
                circle.join(", ")
            );
        }
        largest = largest.max((circle.len(), folder));
    }
    Ok(format!("circles: at most {} files import each other, in {}", largest.0, largest.1))
}

/// Reads the modules in a folder and its subfolders, except for tests.
fn read(folder: &Path, parent: &[String], modules: &mut BTreeMap<Name, Module>) -> Result<()> {
    let entries = fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    for entry in entries {
        let path = entry?.path();
        let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let mut name = parent.to_vec();
        if stem == "tests" {
            continue;
        } else if path.is_dir() {
            name.push(stem);
            read(&path, &name, modules)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            if stem != "lib" && stem != "mod" {
                name.push(stem);
            }
            let text =
                fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
            modules.insert(name.join("::"), parse(&name, &text));
        }
    }
    Ok(())
}

/// Finds the imports of a module in its text.
fn parse(name: &[String], text: &str) -> Module {
    let text = text.split("\n#[cfg(test)]\nmod tests").next().unwrap_or_default();
    let lines = text.lines().map(|line| line.split("//").next().unwrap_or_default());
    let text = lines.collect::<Vec<_>>().join("\n");
    let (mut module, mut rest) = (Module::default(), String::new());
    for statement in text.split(';') {
        // Behind a block, or the attributes of the item.
        let Some(at) = statement.rfind("use ").filter(|at| is_start(&statement[..*at])) else {
            let is_module = statement.lines().last().is_some_and(|line| line.contains("mod "));
            rest.push_str(if is_module { "" } else { statement });
            continue;
        };
        rest.push_str(&statement[..at]);
        let is_public =
            statement[..at].lines().last().is_some_and(|line| line.trim_start().starts_with("pub"));
        for path in expand(statement[at + 4..].trim()) {
            let Some(item) = from_root(name, &path) else { continue };
            if is_public && let Some(last) = item.last() {
                module.exports.insert(last.clone(), item.clone());
            }
            module.imports.push(item);
        }
    }
    let is_of_word = |c: char| c.is_alphanumeric() || c == '_';
    module.words = rest.split(|c| !is_of_word(c)).map(str::to_owned).collect();
    for path in rest.split("crate::").skip(1) {
        let end = path.find(|c| !is_of_word(c) && c != ':').unwrap_or(path.len());
        module.imports.push(path[..end].trim_end_matches(':').split("::").map(str::to_owned).collect());
    }
    module
}

/// Returns whether a new statement, such as `use`, can begin after this text.
fn is_start(before: &str) -> bool {
    let line = before.lines().last().unwrap_or_default().trim();
    line.is_empty() || line.starts_with("pub")
}

/// Expands an import with braces: `a::{b, c::{d, e}}` becomes `a::b`, `a::c::d` and `a::c::e`.
fn expand(tree: &str) -> Vec<String> {
    let Some(open) = tree.find('{') else {
        let path = tree.split(" as ").next().unwrap_or_default();
        return vec![path.split_whitespace().collect()];
    };
    let (prefix, rest) = (tree[..open].trim(), &tree[open + 1..]);
    let (mut depth, mut branches, mut branch) = (0, Vec::new(), String::new());
    for c in rest.chars() {
        match c {
            '}' if depth == 0 => break,
            ',' if depth == 0 => branches.push(std::mem::take(&mut branch)),
            _ => {
                depth += i32::from(c == '{') - i32::from(c == '}');
                branch.push(c);
            }
        }
    }
    branches.push(branch);
    let branches = branches.iter().map(|branch| branch.trim()).filter(|branch| !branch.is_empty());
    branches.flat_map(expand).map(|path| format!("{prefix}{path}")).collect()
}

/// Converts the path of an import in `module` to a path that starts at the crate's root. Returns `None` if the
/// import is from another crate. A path without `crate`, `self` or `super` is assumed to begin with a child module.
fn from_root(module: &[String], path: &str) -> Option<Item> {
    let mut parts = path.split("::").peekable();
    let mut item = module.to_vec();
    match parts.peek().copied()? {
        "crate" => item.clear(),
        "self" => {}
        "super" => {
            while parts.next_if_eq(&"super").is_some() {
                item.pop();
            }
            item.extend(parts.map(str::to_owned));
            return Some(item);
        }
        first if !first.contains(char::is_uppercase) => {
            item.extend(parts.map(str::to_owned));
            return Some(item);
        }
        _ => return None,
    }
    item.extend(parts.skip(1).map(str::to_owned));
    Some(item)
}

/// Returns for each module the modules from which it imports.
fn imports(modules: &BTreeMap<Name, Module>) -> BTreeMap<&str, BTreeSet<&str>> {
    let mut all = BTreeMap::new();
    for (name, module) in modules {
        // What it passes on is no import, unless it uses that as well.
        let passes_on = |item: &&Item| {
            module.exports.iter().any(|(word, export)| export == *item && !module.words.contains(word))
        };
        let needed = module.imports.iter().filter(|item| !passes_on(item));
        let from = needed
            .filter_map(|item| definer(modules, item, 0))
            .filter(|from| from != name && !from.is_empty());
        all.insert(name.as_str(), from.collect());
    }
    // The root only lists what there is.
    all.insert("", BTreeSet::new());
    all
}

/// Returns the module that defines an item, even if it was imported from a module that only re-exports it.
fn definer<'m>(modules: &'m BTreeMap<Name, Module>, item: &[String], depth: usize) -> Option<&'m str> {
    let (length, (name, module)) = (0..=item.len()).rev().find_map(|length| {
        modules.get_key_value(&item[..length].join("::")).map(|module| (length, module))
    })?;
    match item.get(length).and_then(|next| module.exports.get(next)) {
        // The module only passes on an item of another crate.
        Some(export) if export.iter().any(|part| part.starts_with("z4_")) => None,
        Some(export) if depth < 10 && export != item => {
            definer(modules, &[export, &item[length + 1..]].concat(), depth + 1)
        }
        // A path of another crate begins with a name that we do not know.
        _ if length == 0 && item.len() > 1 => None,
        _ => Some(name),
    }
}

/// Finds circles of imports: returns groups of modules in which each one imports all others, directly or through
/// others of the group.
fn circles<'m>(imports: &BTreeMap<&'m str, BTreeSet<&'m str>>) -> Vec<Vec<&'m str>> {
    let reach: BTreeMap<&str, BTreeSet<&str>> =
        imports.keys().map(|name| (*name, reachable(imports, name))).collect();
    let (mut circles, mut seen) = (Vec::new(), BTreeSet::new());
    for (name, there) in &reach {
        if seen.contains(name) || !there.contains(name) {
            continue;
        }
        let circle: Vec<&str> = there.iter().copied().filter(|other| reach[other].contains(name)).collect();
        seen.extend(circle.iter().copied());
        circles.push(circle);
    }
    circles
}

/// Returns the modules that `from` imports, directly or through other modules.
fn reachable<'m>(imports: &BTreeMap<&'m str, BTreeSet<&'m str>>, from: &str) -> BTreeSet<&'m str> {
    let (mut found, mut next) = (BTreeSet::new(), vec![from]);
    while let Some(name) = next.pop() {
        for other in &imports[name] {
            if found.insert(*other) {
                next.push(other);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn circles_of(files: &[(&str, &str)]) -> Vec<Vec<String>> {
        let mut modules = BTreeMap::new();
        for (name, text) in files {
            let parts: Vec<String> =
                name.split("::").filter(|part| !part.is_empty()).map(str::to_owned).collect();
            modules.insert((*name).to_owned(), parse(&parts, text));
        }
        let imports = imports(&modules);
        circles(&imports).into_iter().map(|circle| circle.into_iter().map(str::to_owned).collect()).collect()
    }

    #[test]
    fn files_that_import_each_other_are_a_circle_also_through_what_others_pass_on() {
        let files = [
            ("", "mod a;\npub use a::A;\npub use b::{self, c::C};"),
            ("a", "use std::fmt;\nuse crate::{b::{B, c::C}, d};\n\npub struct A;"),
            ("b", "mod c;\npub(crate) use c::C;\npub struct B;"),
            ("b::c", "use super::super::A;\nfn f() {}\n"),
            ("d", "fn f() -> crate::C { g() }\n#[cfg(test)]\nmod tests { use crate::a::A; }"),
        ];
        assert_eq!(circles_of(&files), [["a", "b::c", "d"]]);
    }

    #[test]
    fn a_parent_that_only_passes_on_is_in_no_circle() {
        let files = [
            ("", "mod rows;"),
            ("rows", "mod key;\nmod state;\npub(crate) use state::State;\n"),
            ("rows::state", "use super::key;\nuse crate::rows::key::Key; // use crate::rows::State;\n"),
            ("rows::key", "pub(crate) struct Key;"),
        ];
        assert_eq!(circles_of(&files), Vec::<Vec<String>>::new());
    }

    #[test]
    fn no_circle_of_the_workspace_is_too_large() {
        if let Err(error) = check() {
            panic!("{error}");
        }
    }
}
