//! Reads the paths in Rust code, for example `std::fs::read`, and the modules to which they belong.
use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;

use proc_macro2::{Delimiter, Spacing, TokenStream, TokenTree, token_stream};

/// Path of a module in its crate. The root is empty.
pub type Module = Vec<String>;

/// A path in the code, or a single word.
pub struct CodePath {
    pub line: usize,
    pub names: Vec<String>,
    /// Whether it belongs to an item marked with `#[cfg(test)]`.
    pub is_test: bool,
}

/// Returns all paths and words. `a::{b, c::d}` contains the paths `a::b` and `a::c::d`.
pub fn paths(code: TokenStream) -> Vec<CodePath> {
    let mut found = Vec::new();
    collect_paths(&[], code, false, &mut found);
    found
}

fn collect_paths(prefix: &[String], code: TokenStream, in_tests: bool, found: &mut Vec<CodePath>) {
    let mut tokens = code.into_iter().peekable();
    // Whether the current item is marked with `#[cfg(test)]`.
    let mut is_marked = false;
    while let Some(token) = tokens.next() {
        let is_test = in_tests || is_marked;
        is_marked = (is_marked && !is_end_of_item(&token)) || is_cfg_test(&token);
        match token {
            TokenTree::Group(group) => collect_paths(&[], group.stream(), is_test, found),
            TokenTree::Ident(first) => {
                let mut names = [prefix, &[first.to_string()]].concat();
                let mut group = None;
                while group.is_none() && skip_separator(&mut tokens) {
                    match tokens.next() {
                        Some(TokenTree::Ident(name)) => names.push(name.to_string()),
                        Some(TokenTree::Group(names)) => group = Some(names),
                        _ => break,
                    }
                }
                match group {
                    Some(group) => collect_paths(&names, group.stream(), is_test, found),
                    None => found.push(CodePath { line: first.span().start().line, names, is_test }),
                }
            }
            _ => {}
        }
    }
}

fn is_cfg_test(token: &TokenTree) -> bool {
    matches!(token, TokenTree::Group(group)
        if group.delimiter() == Delimiter::Bracket && group.stream().to_string().replace(' ', "") == "cfg(test)")
}

fn is_end_of_item(token: &TokenTree) -> bool {
    match token {
        TokenTree::Group(group) => group.delimiter() == Delimiter::Brace,
        TokenTree::Punct(punct) => punct.as_char() == ';',
        _ => false,
    }
}

/// Skips `::` if it is next.
fn skip_separator(tokens: &mut Peekable<token_stream::IntoIter>) -> bool {
    let is_next = |token: &TokenTree| matches!(token, TokenTree::Punct(p) if p.as_char() == ':' && p.spacing() == Spacing::Joint);
    tokens.next_if(is_next).and_then(|_| tokens.next()).is_some()
}

/// Returns the module of a source file. `file` is relative to `src`.
pub fn module_of(file: &str) -> Module {
    let path = file.trim_end_matches(".rs").trim_end_matches("/mod");
    path.split('/').filter(|name| *name != "lib").map(str::to_owned).collect()
}

/// Returns whether a module is declared outside of tests.
fn is_declared(module: &Module, files: &BTreeMap<Module, Vec<CodePath>>) -> bool {
    let Some((name, parent)) = module.split_last() else { return true };
    let declares =
        |pair: &[CodePath]| !pair[0].is_test && pair[0].names == ["mod"] && pair[1].names == [name.as_str()];
    files.get(parent).is_some_and(|code| code.windows(2).any(declares))
}

/// Returns the pairs of sibling modules of which the first uses the second. A use between descendants of siblings
/// counts for the siblings. Uses between a module and its descendants are left out.
pub fn sibling_uses(files: &BTreeMap<Module, Vec<CodePath>>) -> BTreeSet<(Module, Module)> {
    let mut found = BTreeSet::new();
    for (module, paths) in files.iter().filter(|(module, _)| is_declared(module, files)) {
        for used in paths
            .iter()
            .filter(|path| !path.is_test)
            .filter_map(|path| used_module(module, &path.names, files))
        {
            let common = module.iter().zip(&used).take_while(|(a, b)| a == b).count();
            if let (Some(own), Some(other)) = (module.get(..=common), used.get(..=common)) {
                found.insert((own.to_vec(), other.to_vec()));
            }
        }
    }
    found
}

/// Returns the module that contains the item of a path, or `None` if the path belongs to another crate.
fn used_module(
    module: &Module,
    names: &[String],
    modules: &BTreeMap<Module, Vec<CodePath>>,
) -> Option<Module> {
    let (first, rest) = names.split_first()?;
    let mut used = match first.as_str() {
        "crate" => Module::new(),
        "self" => module.clone(),
        "super" => module.split_last()?.1.to_vec(),
        _ => Some([module, &[first.clone()][..]].concat())
            .filter(|child| !rest.is_empty() && modules.contains_key(child))?,
    };
    for name in rest {
        if name == "super" {
            used.pop();
            continue;
        }
        used.push(name.clone());
        if !modules.contains_key(&used) {
            used.pop();
            break;
        }
    }
    Some(used)
}

/// Keeps only the uses that belong to cycles or connect them.
pub fn retain_cycles(uses: &mut BTreeSet<(Module, Module)>) {
    loop {
        let (users, used): (BTreeSet<Module>, BTreeSet<Module>) = uses.iter().cloned().unzip();
        let count = uses.len();
        uses.retain(|(from, to)| used.contains(from) && users.contains(to));
        if uses.len() == count {
            return;
        }
    }
}
