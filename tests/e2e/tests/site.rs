//! The manual's site in headless Chromium, as `cargo xtask site` has last built it.

use std::path::{Path, PathBuf};

use crate::console::browser::Browser;

/// Lines of `QUERY => TARGET | TARGET...`.
const SEARCHES: &str = include_str!("site_searches.txt");
const FIRST_RESULTS: &str = "return [...document.querySelectorAll('#mdbook-searchresults a')].slice(0, 3)
    .map((link) => link.pathname + link.hash).join('\\n')";
/// An element is clipped if it scrolls sideways, or extends beyond the column of text.
const CLIPPED: &str = "const edge = Math.min(innerWidth, document.querySelector('main').getBoundingClientRect().right);
    return document.fonts.ready.then(() => [...document.querySelectorAll('main :is(pre, pre > code, .table-wrapper, table)')]
        .filter((one) => one.scrollWidth > one.clientWidth + 1 || one.getBoundingClientRect().right > edge + 1)
        .map((one) => `${location.pathname}: ${one.innerText.slice(0, 80)}\\n`).join(''))";

/// Opens the first page on a laptop's screen, and returns the site's directory.
fn open_site() -> Option<(Browser, PathBuf)> {
    let book = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("site").join("book");
    if !book.join("index.html").exists() {
        harness::skip("the site is not built; run `cargo xtask site`");
        return None;
    }
    let browser = Browser::start()?;
    browser.resize(1366, 768);
    browser.open(&format!("file://{}/index.html", book.display()));
    Some((browser, book))
}

#[test]
fn searches_lead_to_their_answers_within_three_results() {
    let Some((browser, _)) = open_site() else { return };
    browser.press("/");
    let mut misses = String::new();
    for line in SEARCHES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (query, targets) = line.split_once(" => ").expect("a query has targets");
        // Every key starts a search, so paste all but the last.
        let (pasted, typed) = query.split_at(query.len() - 1);
        browser.script("document.getElementById('mdbook-searchbar').value = arguments[0]", pasted).unwrap();
        browser.press(typed);
        browser.sees("#mdbook-searchresults-header", &format!("for '{query}'"));
        let results = browser.script(FIRST_RESULTS, "").unwrap();
        let is_found = targets.split(" | ").any(|target| results.contains(&format!("/docs/{target}")));
        if !is_found
            || results.contains("/internals/")
            || results.lines().next().is_some_and(|first| first.contains("/differences.html"))
        {
            misses += &format!("{line}\n{results}\n\n");
        }
    }
    assert!(misses.is_empty(), "{misses}");
    browser.assert_no_errors();
}

#[test]
fn no_code_block_or_table_is_clipped() {
    let Some((browser, book)) = open_site() else { return };
    browser.sees("#mdbook-sidebar", "Troubleshooting");
    let list = "return [...document.querySelectorAll('#mdbook-sidebar a[href$=\".html\"]')].map((link) => link.href).join('\\n')";
    let pages = browser.script(list, "").unwrap();
    assert!(
        pages.contains("/docs/deploy/helm.html") && pages.contains("/docs/reference/flags.html"),
        "{}: {pages}",
        book.display()
    );
    let shown = "return [...document.querySelectorAll('#mdbook-sidebar a')].filter((link) => link.offsetParent).join(' ')";
    let shown = browser.script(shown, "").unwrap();
    assert!(shown.contains("/docs/fix/") && !shown.contains("/internals/"), "{shown}");
    let mut clipped = String::new();
    for page in pages.lines() {
        browser.open(page);
        let layout =
            "return `${innerWidth} ${document.documentElement.classList.contains('sidebar-visible')}`";
        assert_eq!(
            browser.script(layout, "").unwrap(),
            "1366 true",
            "the width, and whether the sidebar is open"
        );
        clipped += &browser.script(CLIPPED, "").unwrap();
    }
    assert!(clipped.is_empty(), "{clipped}");
}
