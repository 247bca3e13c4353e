//! The output of `doctor -w json`.

use serde_json::Value;

/// Findings that a busy machine can cause in any scenario.
const DUE_TO_LOAD: [&str; 3] = ["slow", "slow-disk", "elections"];

#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) json: Value,
    pub(crate) findings: Vec<Finding>,
}

#[derive(Clone, Debug)]
pub(crate) struct Finding {
    pub(crate) kind: String,
    pub(crate) member: String,
    pub(crate) what: String,
    pub(crate) details: Vec<Value>,
    /// The text of all remedies.
    pub(crate) remedy: String,
    /// The steps of each remedy.
    pub(crate) remedies: Vec<Vec<Value>>,
}

pub(crate) fn text(value: &Value, field: &str) -> String {
    value[field].as_str().unwrap_or_default().to_owned()
}

pub(crate) fn list(value: &Value, field: &str) -> Vec<Value> {
    value[field].as_array().cloned().unwrap_or_default()
}

impl Report {
    /// Also checks what holds for every report.
    pub(crate) fn parse(output: &harness::Output) -> Report {
        // A password prompt may precede the JSON.
        let line = output.stdout.lines().last().unwrap_or_default();
        let json: Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {output:?}"));
        let findings = list(&json, "findings");
        let code =
            |finding: &Value| ["note", "warning", "error"].iter().position(|one| finding["severity"] == *one);
        assert_eq!(findings.iter().filter_map(code).max().unwrap_or(0) as i32, output.code, "{output:?}");
        assert!(!line.contains(super::fixture::PASSWORD), "the password is printed: {line}");
        let finding = |finding: &Value| Finding {
            kind: text(finding, "kind"),
            member: text(finding, "member"),
            what: text(finding, "what"),
            details: list(finding, "details"),
            remedy: text(finding, "remedy"),
            remedies: list(finding, "remedies").iter().map(|remedy| list(remedy, "steps")).collect(),
        };
        let findings: Vec<Finding> = findings.iter().map(finding).collect();
        assert!(findings.iter().all(|finding| !finding.remedies.is_empty()), "a remedy is missing: {line}");
        Report { json, findings }
    }

    pub(crate) fn find(&self, kind: &str) -> Option<&Finding> {
        self.findings.iter().find(|finding| finding.kind == kind)
    }

    /// The distinct kinds, without those that are due to load, and without the note that is in every report on upstream
    /// members.
    pub(crate) fn kinds(&self) -> Vec<&str> {
        let findings =
            self.findings.iter().filter(|finding| !finding.what.contains("they are not reported by"));
        let mut kinds: Vec<&str> = findings.map(|finding| finding.kind.as_str()).collect();
        kinds.retain(|kind| !DUE_TO_LOAD.contains(kind));
        kinds.dedup();
        kinds
    }
}

impl Finding {
    /// Asserts that the finding or its remedy contains this text.
    pub(crate) fn says(self, words: &str) -> Finding {
        assert!(self.what.contains(words) || self.remedy.contains(words), "no {words:?} in {self:#?}");
        self
    }

    /// Asserts that one of the details contains this text.
    pub(crate) fn explains(self, words: &str) -> Finding {
        let mut details = self.details.iter().filter_map(Value::as_str);
        assert!(details.any(|detail| detail.contains(words)), "no {words:?} in {self:#?}");
        self
    }

    pub(crate) fn about(self, member: &str) -> Finding {
        assert_eq!(self.member, member, "{self:#?}");
        self
    }

    /// The commands of one remedy.
    pub(crate) fn commands(&self, remedy: usize) -> Vec<String> {
        let commands = self.remedies[remedy].iter().map(|step| text(step, "command"));
        commands.filter(|command| !command.is_empty()).collect()
    }
}
