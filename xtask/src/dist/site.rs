//! `cargo xtask site`: builds the manual into `target/site/book` with mdBook, and checks its links with lychee.
//!
//! The pages keep their paths, so the same links work in a checkout and on the site. The navigation is derived from
//! `docs/README.md`, which is the only list of pages. `xtask/site` has the style sheet and the ranking of search results.

use std::collections::BTreeSet;
use std::path::Path;

use super::{copy, copy_tree, empty_directory, read, write};
use crate::shell::{Cmd, Doing, Failure, Result, root, target_dir};

/// The default preprocessors would rename `README.md` without changing the links to it, and expand `{{#...}}`.
const SETTINGS: &str = r#"[book]
title = "Mainstay"

[build]
create-missing = false
use-default-preprocessors = false

[output.html]
no-section-label = true
smart-punctuation = false
print.enable = false
additional-css = ["manual.css"]

[output.html.search.chapter]
"docs/internals".enable = false
"#;
const STYLE: &str = include_str!("../../site/manual.css");
const RANKING: &str = include_str!("../../site/ranking.js");
/// In the head, the ranking is in place before a URL with `?search=` starts a search.
const HEAD: &str = r#"<script src="{{ path_to_root }}ranking.js"></script>"#;
/// The parts of the navigation whose pages come first in search results.
const GUIDE_PARTS: [&str; 5] = ["Start\n", "Migrate\n", "Deploy\n", "Operate\n", "Fix\n"];
/// mdBook renders only the pages in its navigation, so the style sheet hides these.
const INTERNALS: &str = "](internals/";

pub(crate) fn run() -> Result<()> {
    for tool in ["mdbook", "lychee"] {
        Cmd::new(tool)
            .args(["--version"])
            .output()
            .doing("install mdbook and lychee, for example from conda-forge")?;
    }
    let site = target_dir().join("site");
    let source = site.join("src");
    empty_directory(&site)?;
    let summary = summary(&read(&root().join("docs/README.md"))?);
    let pages: BTreeSet<&str> = links(&summary).map(|link| link.path).collect();
    let all = Cmd::new("git").args(["ls-files", "docs/*.md"]).output()?;
    if let Some(page) = all.lines().find(|page| !pages.contains(page)) {
        return Err(Failure::new(format!(
            "{page} is missing from the navigation: link to it in docs/README.md"
        )));
    }
    for page in pages {
        add_page(page, &source)?;
    }
    write(&source.join("SUMMARY.md"), &summary)?;
    write(&site.join("book.toml"), SETTINGS)?;
    write(&site.join("manual.css"), STYLE)?;
    write(&site.join("theme/head.hbs"), HEAD)?;
    write(&source.join("ranking.js"), &format!("const GUIDES = {:?};\n{RANKING}", guides(&summary)))?;
    // mdBook only warns of text such as `<NAME>`, which a browser would hide.
    let (is_built, log) = Cmd::new("mdbook").dir(&site).args(["build"]).whole_output()?;
    if !is_built || log.contains("WARN") {
        return Err(Failure::new(log));
    }
    let book = site.join("book");
    let options =
        ["--offline", "--include-fragments", "--no-progress", "--index-files=index.html", "--root-dir"];
    Cmd::new("lychee").dir(&book).args(options).args([&book]).args(["**/*.html"]).run()?;
    println!("{}", book.join("index.html").display());
    Ok(())
}

/// A Markdown link to a file of the project.
struct Link<'a> {
    text: &'a str,
    path: &'a str,
}

fn links(markdown: &str) -> impl Iterator<Item = Link<'_>> {
    markdown.split('[').filter_map(|rest| {
        let (text, target) = rest.split_once("](")?;
        let (path, _) = target.split_once([')', '#'])?;
        (!path.is_empty() && !path.contains(':')).then_some(Link { text, path })
    })
}

/// Turns the headings of the manual's index into parts. The text before the first link of a line names a group.
fn summary(index: &str) -> String {
    let mut summary = "[Mainstay](README.md)\n[Contents](docs/README.md)\n".to_owned();
    for line in index.lines() {
        if let Some(part) = line.strip_prefix("## ") {
            summary += &format!("\n# {part}\n\n");
        }
        let group = line.split('[').next().unwrap_or_default().trim_matches(['|', '-', ':', ' ']);
        let group = if line.contains(INTERNALS) { "" } else { group };
        let indent = if group.is_empty() { "" } else { "  " };
        for (position, Link { text, path }) in links(line).enumerate() {
            if position == 0 && !group.is_empty() {
                summary += &format!("- [{group}]()\n");
            }
            let page = path.strip_prefix("../").map_or_else(|| format!("docs/{path}"), str::to_owned);
            if !summary.contains(&format!("({page})")) {
                summary += &format!("{indent}- [{text}]({page})\n");
            }
        }
    }
    summary
}

/// The URLs of the guides, relative to the site's root.
fn guides(summary: &str) -> Vec<String> {
    let parts = summary.split("\n# ").filter(|part| GUIDE_PARTS.iter().any(|title| part.starts_with(title)));
    parts.flat_map(links).map(|link| link.path.replace(".md", ".html")).collect()
}

/// Copies a page and the files that it links to. The link check reports those that do not exist.
fn add_page(page: &str, source: &Path) -> Result<()> {
    let root = root().canonicalize().doing("the checkout")?;
    let text = read(&root.join(page))?;
    write(&source.join(page), &text)?;
    for link in links(&text) {
        let Ok(target) = root.join(page).with_file_name(link.path).canonicalize() else { continue };
        let relative = target.strip_prefix(&root).ok().filter(|_| !source.starts_with(&target));
        let relative = relative
            .ok_or_else(|| Failure::new(format!("{page}: {} is not a file of the project", link.path)))?;
        if target.is_dir() {
            copy_tree(&target, &source.join(relative))?;
            write(&source.join(relative).join("index.html"), &listing(&target)?)?;
        } else {
            copy(&target, &source.join(relative))?;
        }
    }
    Ok(())
}

/// Static hosts do not list directories.
fn listing(directory: &Path) -> Result<String> {
    let mut html = "<!DOCTYPE html>\n<title>Files</title>\n<ul>\n".to_owned();
    for file in Cmd::new("git").dir(directory).args(["ls-files"]).output()?.lines() {
        let target = file.strip_suffix(".md").map_or_else(|| file.to_owned(), |page| format!("{page}.html"));
        html += &format!("<li><a href=\"{target}\">{file}</a></li>\n");
    }
    Ok(html + "</ul>\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_navigation_follows_the_index() {
        let index = "See [etcd](https://etcd.io).\n## Guides\n| Task | Pages |\n| Fix | [A](a.md) · [B](../B.md#b) |\n- [C](c.md): [A](a.md)";
        let expected = "# Guides\n\n- [Fix]()\n  - [A](docs/a.md)\n  - [B](B.md)\n- [C](docs/c.md)\n";
        assert_eq!(summary(index).split_once("\n\n").unwrap().1, expected);
    }
}
