//! Makes a man page from the help pages of a program and all its commands, so that the two cannot differ.
use super::{Result, VERSION};

/// Runs the program with arguments, and returns its output.
type Ask<'a> = &'a dyn Fn(&[&str]) -> Result<String>;

/// Returns the page in roff.
pub fn page(program: &str, date: &str, ask: Ask<'_>) -> Result<String> {
    let summary = match program {
        "etcd" => "run a member of a strongly consistent key-value store",
        "etcdctl" => "read and write keys, and manage a cluster of etcd",
        "etcd-benchmark" => "measure the performance of a cluster of etcd",
        _ => "work on snapshots and on the files of a stopped member of etcd",
    };
    let mut page = format!(".TH {} 1 {date} \"Balsa {VERSION}\"\n.nh\n.ad l\n", program.to_uppercase());
    page += &format!(".SH NAME\n{program} \\- {summary}\n.SH DESCRIPTION\n");
    add_command(&mut page, program, &[], ask)?;
    page += ".SH SEE ALSO\netcd(1), etcdctl(1), etcdutl(1), and the manual in /usr/share/doc/balsa-etcd\n";
    Ok(page)
}

/// Appends the help page of the command `path`, and those of its subcommands.
fn add_command(page: &mut String, program: &str, path: &[&str], ask: Ask<'_>) -> Result<()> {
    // This command is a help page itself: the flags that all commands accept.
    let help = if path == ["options"] { ask(path)? } else { ask(&[path, &["--help"]].concat())? };
    let (text, commands) = convert(&help);
    *page += &text;
    for command in commands.into_iter().filter(|command| *command != "help") {
        let path = [path, &[command]].concat();
        *page += &format!(".SH {program} {}\n", escape(&path.join(" ")));
        add_command(page, program, &path, ask)?;
    }
    Ok(())
}

/// Converts a help page to roff. Also returns the subcommands that it lists.
fn convert(help: &str) -> (String, Vec<&str>) {
    let mut roff = String::new();
    let mut commands = Vec::new();
    let mut lists_commands = false;

    for line in help.lines().filter(|line| !line.starts_with("Use \"")) {
        let text = line.trim();
        let indent = line.len() - line.trim_start().len();
        if text.is_empty() {
            lists_commands = false;
        } else if indent == 0 {
            lists_commands =
                text.ends_with("Commands:") || text.ends_with(" commands") && !text.contains(',');
            let font = if lists_commands || text.ends_with(':') { "\\fB" } else { "" };
            roff += &format!(".PP\n{font}{}\\fR\n", escape(text));
        } else if indent == 2 || text.starts_with('-') {
            let (term, meaning) =
                text.split_once(if lists_commands { " " } else { "  " }).unwrap_or((text, ""));
            if lists_commands {
                commands.push(term);
            }
            roff += &format!(".TP\n\\fB{}\\fR\n", escape(term));
            if !meaning.is_empty() {
                roff += &format!("{}\n.br\n", escape(meaning.trim()));
            }
        } else {
            roff += &format!("{}\n.br\n", escape(text));
        }
    }
    (roff, commands)
}

/// Keeps roff from reading text as requests or escapes, and from replacing what readers copy into a shell.
fn escape(text: &str) -> String {
    format!("\\&{}", text.replace('\\', "\\e").replace('-', "\\-").replace('\'', "\\(aq"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_has_all_commands_with_their_flags() {
        let ask = |args: &[&str]| {
            Ok(String::from(match args {
                ["--help"] => "Usage:\n  tool [command]\n\nKey commands\n  lease Leases\n  help  Help\n",
                ["lease", "--help"] => "Available Commands:\n  grant  Grant\n\nFlags:\n  -h, --help   show\n",
                ["lease", "grant", "--help"] => "Flags:\n      --ttl int   .5 is 'no' \\number\n",
                other => panic!("{other:?}"),
            }))
        };
        let page = page("tool", "2026-01-01", &ask).unwrap();
        let grant = ".SH tool \\&lease grant\n.PP\n\\fB\\&Flags:\\fR\n.TP\n\\fB\\&\\-\\-ttl int\\fR\n";
        assert!(page.contains(&format!("{grant}\\&.5 is \\(aqno\\(aq \\enumber\n")), "{page}");
    }
}
