//! The sections of the page. Each is measured and kept on its own, so that one can be measured again later.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use harness::Binaries;
use serde_json::{Value, json};

use super::chart::Chart;
use super::cluster::Setup;
use super::error::{Error, Result};
use super::rounds::Rounds;
use super::rows::{CLOUD_ROWS, CLUSTER_ROWS, LATENCY_ROWS};
use super::{
    Options, access, bad_days, breadth, cluster, floor, large_store, report, steady, store, value_sizes,
};

/// In the order of the page. The main rows come early, while there is time left for repeated rounds.
#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
pub(super) enum Section {
    Floor,
    EqualLoad,
    Wear,
    ValueSizes,
    Latency,
    LargeStore,
    OneMember,
    ThreeMembers,
    Faults,
    Memory,
    Breadth,
}

/// What the page shows of a section.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Part {
    pub(super) text: String,
    pub(super) chart: Option<Chart>,
    /// The names of the rows that could not be measured.
    pub(super) failed: Vec<String>,
}

impl Section {
    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("no section is hidden").get_name().to_owned()
    }

    pub(super) fn measure(self, rounds: &Rounds<'_>, binaries: &[Binaries; 2]) -> Part {
        let (options, mut text, mut chart) = (rounds.options, String::new(), None);
        let clusters = |rows, setup| cluster::measure(rounds, binaries, rows, setup);
        match self {
            Section::Floor => floor::report(&mut text, &floor::measure(rounds, binaries)),
            Section::EqualLoad => report::equal_load(&mut text, &steady::measure(rounds, binaries)),
            Section::Wear => report::wear(&mut text, &steady::measure_wear(rounds, binaries)),
            Section::ValueSizes => report::value_sizes(&mut text, &value_sizes::measure(rounds, binaries)),
            Section::Latency => chart = report::latency(&mut text, &clusters(LATENCY_ROWS, Setup::THREE)),
            Section::LargeStore => {
                let series = large_store::measure(rounds, binaries);
                chart = series.and_then(|series| report::large_store(&mut text, options, &series));
            }
            Section::OneMember => {
                let (plaintext, measured) = access::measure(rounds, binaries);
                if !options.access {
                    report::one_member(&mut text, options, &plaintext);
                }
                report::access(&mut text, options, &measured);
            }
            Section::ThreeMembers => {
                let (cloud, local) =
                    (clusters(CLOUD_ROWS, Setup::CLOUD), clusters(CLUSTER_ROWS, Setup::THREE));
                report::cluster(&mut text, &cloud, &local, cluster::failover(rounds, binaries).as_ref());
            }
            Section::Faults => report::bad_days(&mut text, options, &bad_days::measure(rounds, binaries)),
            Section::Memory => {
                if let Some(series) = store::measure(rounds, binaries) {
                    report::store(&mut text, options, &series);
                }
            }
            Section::Breadth => breadth::report(&mut text, options, breadth::measure(rounds, binaries)),
        }
        let failed = rounds.failed.take();
        if !failed.is_empty() {
            text += &format!("\nThese rows could not be measured: `{}`.\n", failed.join("`, `"));
        }
        Part { text, chart, failed }
    }
}

/// The finished sections of the last run that wrote the whole page.
pub(super) struct Kept {
    dir: PathBuf,
}

impl Kept {
    /// Forgets the earlier run unless it is resumed, so that a page never mixes two runs by accident.
    pub(super) fn open(options: &Options) -> Result<Kept> {
        let dir = options.data.join("sections");
        match (&options.resume, dir.exists()) {
            (Some(_), false) => return Err(Error::NothingToResume(dir)),
            (None, true) => std::fs::remove_dir_all(&dir).map_err(Error::io(dir.display()))?,
            _ => {}
        }
        std::fs::create_dir_all(&dir).map_err(Error::io(dir.display()))?;
        Ok(Kept { dir })
    }

    fn path(&self, section: Section) -> PathBuf {
        self.dir.join(section.name()).with_extension("json")
    }

    pub(super) fn save(&self, section: Section, Part { text, chart, failed }: &Part) -> Result<()> {
        let chart = chart.as_ref().map(|chart| json!({ "description": chart.description, "svg": chart.svg }));
        report::replace(
            &self.path(section),
            &json!({ "text": text, "chart": chart, "failed": failed }).to_string(),
        )
    }

    /// `None` if the section is missing, was cut off while it was written, or has a failed row.
    pub(super) fn load(&self, section: Section) -> Result<Option<Part>> {
        let path = self.path(section);
        let bytes = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(Error::io(path.display()))?,
        };
        let Ok(saved) = serde_json::from_slice::<Value>(&bytes) else { return Ok(None) };
        let string = |value: &Value| value.as_str().map(str::to_owned);
        let chart = string(&saved["chart"]["description"]).zip(string(&saved["chart"]["svg"]));
        let chart = chart.map(|(description, svg)| Chart { description, svg });
        let text = string(&saved["text"]).filter(|_| saved["failed"] == json!([]));
        Ok(text.map(|text| Part { text, chart, failed: Vec::new() }))
    }
}

/// Writes a page, and its charts into `images` beside it. They are named after the page, so that another report in
/// the same directory does not replace them.
pub(super) fn write_page(path: &Path, introduction: &str, parts: &[(Section, Part)]) -> Result<()> {
    let (mut page, images) = (introduction.to_owned(), path.with_file_name("images"));
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let stem = stem.replace(|c: char| !c.is_alphanumeric(), "-");
    for (section, part) in parts {
        page += &part.text;
        if let Some(Chart { description, svg }) = &part.chart {
            let name = format!("{stem}-{}.svg", section.name());
            std::fs::create_dir_all(&images).map_err(Error::io(images.display()))?;
            report::replace(&images.join(&name), svg)?;
            page += &format!("\n![{description}](images/{name})\n");
        }
    }
    report::replace(path, &page)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part() -> Part {
        let chart = Chart { description: "bars".into(), svg: "<svg/>".into() };
        Part { text: "\n## Large\n".into(), chart: Some(chart), failed: Vec::new() }
    }

    #[test]
    fn only_a_resumed_run_gets_the_sections_and_only_those_without_failures() {
        let scratch = tempfile::tempdir().unwrap();
        let data = scratch.path().display();
        let open = |flags| Kept::open(&Options::from_flags(&format!("--data {data} --write page {flags}")));
        assert!(matches!(open("--resume"), Err(Error::NothingToResume(_))));
        let kept = open("").unwrap();
        kept.save(Section::LargeStore, &part()).unwrap();
        kept.save(Section::Faults, &Part { failed: vec!["leader-far".into()], ..part() }).unwrap();
        let kept = open("--resume").unwrap();
        let loaded = [Section::LargeStore, Section::Faults, Section::Wear].map(|it| kept.load(it).unwrap());
        assert_eq!(loaded, [Some(part()), None, None]);
        assert_eq!(open("").unwrap().load(Section::LargeStore).unwrap(), None);
    }

    #[test]
    fn a_page_links_to_its_own_charts() {
        let scratch = tempfile::tempdir().unwrap();
        write_page(&scratch.path().join("bench.md"), "# Page\n", &[(Section::LargeStore, part())]).unwrap();
        let read = |name| std::fs::read_to_string(scratch.path().join(name)).unwrap();
        assert_eq!(read("bench.md"), "# Page\n\n## Large\n\n![bars](images/bench-large-store.svg)\n");
        assert_eq!(read("images/bench-large-store.svg"), "<svg/>");
    }
}
