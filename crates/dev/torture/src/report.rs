//! The results of a round: a summary, a timeline in HTML, and the records as lines of JSON.
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use cluster::process;
use serde_json::{Value, json};

use crate::options::Options;
use crate::record::{Record, now_ms};
use crate::{Result, sandbox};

const LEFT: f64 = 60.0;
const WIDTH: f64 = 1300.0;
/// Height of a factor of ten in latency, and of the whole plot.
const DECADE: f64 = 30.0;
const PLOT: f64 = 4.0 * DECADE;
const ROW: f64 = 17.0;

const HEAD: &str = "<!doctype html><html lang=en><meta charset=utf-8><title>Torture timeline</title><style>
body { font: 15px system-ui, sans-serif; margin: 2em; color: #222; background: white }
h2 { margin: .6em 0 0; font-size: 1.1em } li { color: #b3261e } text { font-size: 11px; pointer-events: none }
.grid { stroke: #ddd } .ok { stroke: #1769aa; stroke-width: 2.5; stroke-linecap: round; opacity: .6 }
.failed { stroke: #d32f2f; stroke-width: 1.5 } .fault { fill: #ffcc80 } .healthy { fill: #e8f5e9 }
</style>";
const LEGEND: &str = "<p>Each request is drawn at the time of its call and the height of its latency: a dot if it \
    succeeded, a red cross if it failed. Bars are faults, and triangles are events of the member. Green marks a \
    member of a healthy majority during faults. Point at a cross, bar or triangle for details.</p>";

/// Prints the result and writes it to `out`. After a violation, also keeps the logs and the data.
/// `args` repeat the round.
pub fn write(record: &Record, options: &Options, args: &[String], out: &Path) -> Result {
    let replay = format!("cargo xtask torture {}", args.join(" "));
    let timeline = out.join("timeline.html");
    std::fs::write(&timeline, page(record, options.members(), &replay))?;
    std::fs::write(out.join("records.jsonl"), records(record)?)?;
    println!("  {}\n  timeline: {}", summary(record), timeline.display());

    if !record.violations.is_empty() {
        let failure = format!("  {}\n  replay: {replay}\n", record.violations.join("\n  "));
        println!("{failure}  logs and data: {}", out.display());
        std::fs::write(out.join("failure.txt"), failure)?;
        std::fs::write(out.join("history.txt"), history(record))?;
        sandbox::output(process::command("cp").args(["-rT", "--sparse=always", sandbox::DIR]).arg(out), "")?;
    }
    Ok(())
}

fn summary(record: &Record) -> String {
    format!(
        "{}: {} faults, {} requests ({} failed), {} leases, up to {} MiB per member of Balsa, \
         {} stalls of the machine, {} undecided registers",
        if record.violations.is_empty() { "passed" } else { "FAILED" },
        record.faults.len(),
        record.requests.len(),
        record.requests.iter().filter(|(request, _)| !request.is_ok).count(),
        record.leases.len(),
        record.memory_max_bytes >> 20,
        record.stalls.len(),
        record.undecided,
    )
}

/// Returns the input of the checkers, with one call per line.
fn history(record: &Record) -> String {
    let mut text = String::new();
    for (at, calls) in record.registers.iter().enumerate() {
        text.extend(calls.iter().map(|call| format!("register {at}: {call:?}\n")));
    }
    for (id, lease) in &record.leases {
        text.extend(lease.calls.iter().map(|call| format!("lease {id:x}: {call:?}\n")));
    }
    text
}

fn records(record: &Record) -> Result<String> {
    let start = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64 - now_ms();
    let mut lines: Vec<Value> = vec![json!({"type": "start", "unix_ms": start})];
    lines.extend(record.faults.iter().map(|fault| {
        json!({"type": "fault", "kind": fault.kind.name(), "member": fault.member + 1,
            "from_ms": fault.during_ms.start, "to_ms": fault.during_ms.end, "text": fault.to_string()})
    }));
    lines.extend(record.events.iter().map(
        |(at, member, text)| json!({"type": "event", "member": member + 1, "from_ms": at, "text": text}),
    ));
    lines.extend(record.requests.iter().map(|(request, error)| {
        json!({"type": "request", "kind": request.kind, "member": request.member,
            "from_ms": request.called, "to_ms": request.returned, "ok": request.is_ok, "text": error})
    }));
    Ok(lines.iter().map(|line| line.to_string() + "\n").collect())
}

fn page(record: &Record, members: usize, replay: &str) -> String {
    let mut html = format!(
        "{HEAD}<h1>Torture timeline</h1><p>{}</p><code>{}</code><ul>",
        summary(record),
        escape(replay)
    );
    html.extend(record.violations.iter().map(|text| format!("<li>{}</li>", escape(text))));
    html += "</ul>";
    html += LEGEND;
    html.extend((0..members).map(|member| chart(record, member)));
    html
}

fn chart(record: &Record, member: usize) -> String {
    let number = member as u64 + 1;
    let end_ms = record.requests.iter().map(|(request, _)| request.returned).max().unwrap_or(now_ms()) + 1;
    let x = |ms: u64| (LEFT + WIDTH * ms as f64 / end_ms as f64).round();
    let y = |ms: u64| (PLOT - DECADE * (ms.max(1) as f64).log10()).round();

    let mut svg = String::new();
    for period in record.periods.iter().filter(|period| period.members.contains(&number)) {
        let left = x(period.from);
        let right = x(period.to);
        svg += &format!("<path class='healthy' d='M{left} 0H{right}V{PLOT}H{left}'/>");
    }

    for ms in [1, 10, 100, 1000] {
        svg += &format!("<path class='grid' d='M{LEFT} {0}h{WIDTH}'/><text y='{0}'>{ms} ms</text>", y(ms));
    }
    for ms in (0..end_ms).step_by(10_000) {
        svg += &format!(
            "<path class='grid' d='M{0} 0V{PLOT}'/><text x='{0}' y='-4'>{1} s</text>",
            x(ms),
            ms / 1000
        );
    }

    let mut dots = String::new();
    for (request, error) in record.requests.iter().filter(|(request, _)| request.member == number) {
        let point = format!("M{} {}", x(request.called), y(request.returned - request.called));
        if request.is_ok {
            dots += &format!("{point}h0");
        } else {
            let title = format!("{} at {} ms: {error}", request.kind, request.called);
            svg += &shape("failed", &format!("{point}m-3 -3l6 6m0 -6l-6 6"), &title);
        }
    }
    svg += &format!("<path class='ok' d='{dots}'/>");

    for (at, _, text) in record.events.iter().filter(|event| event.1 == member) {
        svg += &shape("event", &format!("M{} {PLOT}l4 9h-8", x(*at)), &format!("{text} at {at} ms"));
    }

    // The right edge of the last bar or label in each row.
    let mut rows: Vec<f64> = Vec::new();
    for fault in record.faults.iter().filter(|fault| fault.affects(member)) {
        let left = x(fault.during_ms.start);
        let right = x(fault.during_ms.end);
        let name = fault.kind.name();
        let row = rows.iter().position(|edge| *edge < left).unwrap_or(rows.len());
        rows.resize(rows.len().max(row + 1), 0.0);
        rows[row] = right.max(left + 7.0 * name.len() as f64);

        let top = PLOT + ROW * (row + 1) as f64;
        svg += &shape(
            "fault",
            &format!("M{left} {top}H{right}v15H{left}"),
            &format!("{fault} during {:?} ms", fault.during_ms),
        );
        svg += &format!("<text x='{left}' y='{top}' dx='2' dy='11'>{name}</text>");
    }

    let width = WIDTH + 2.0 * LEFT;
    let height = PLOT + ROW * (rows.len() + 2) as f64;
    format!("<h2>m{number}</h2><svg viewBox='0 -{ROW} {width} {height}'>{svg}</svg>")
}

fn shape(class: &str, path: &str, title: &str) -> String {
    format!("<path class='{class}' d='{path}'><title>{}</title></path>", escape(title))
}

/// Escapes the text of an element.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_in_the_timeline_are_escaped() {
        let mut record = Record::default();
        record.note(0, "<b>");
        record.violations.push("<b>".into());
        assert_eq!(page(&record, 3, "<b>").matches("&lt;b&gt;").count(), 3);
    }
}
