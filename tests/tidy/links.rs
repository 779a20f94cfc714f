//! Links between the pages: each leads to a file that exists, and to one of its headings.

use super::source::{File, repository};
use std::path::Path;

/// Returns the links of a page that lead nowhere.
fn broken(page: &File) -> Vec<String> {
    let own = Path::new(env!("CARGO_MANIFEST_DIR")).join(&page.path);
    let leads_somewhere = |link: &str| {
        let (path, heading) = link.split_once('#').unwrap_or((link, ""));
        let target = own.with_file_name(path);
        let text = match path {
            "" => page.text.clone(),
            _ if heading.is_empty() => return target.exists(),
            _ => std::fs::read_to_string(target).unwrap_or_default(),
        };
        text.lines().any(|line| line.starts_with('#') && anchor(line) == heading)
    };
    let links = page.text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let broken = links.filter(|link| !link.contains("://") && !leads_somewhere(link));
    broken.map(|link| format!("{}: {link}", page.path)).collect()
}

/// Returns the name under which links find a heading.
fn anchor(heading: &str) -> String {
    let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    words.chars().filter(|letter| letter.is_alphanumeric() || "-_".contains(*letter)).collect()
}

#[test]
fn links_lead_somewhere() {
    let pages = repository().into_iter().filter(|file| file.path.ends_with(".md"));
    assert_eq!(pages.flat_map(|page| broken(&page)).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn missing_files_and_headings_are_found() {
    let count = |text| broken(&File::new("docs/a.md", text)).len();
    assert_eq!(count("# One, two\n[a](#one-two) [b](../README.md#limits) [c](limits.md)"), 0);
    assert_eq!(count("# One\n[a](#two) [b](../README.md#nothing) [c](nothing.md)"), 3);
}
