//! `etcdctl txn`: compares and two lists of requests, one per line of standard input, an empty line after each list.
use std::io::BufRead;

use bytes::Bytes;
use golang::quoted_len;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, RequestOp, TxnRequest};

use super::{del, get, put};
use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Flags, HELP, Kind, flag, short};
use crate::help;
use crate::print::Output;
use crate::words::words;

pub static COMMAND: Command = Command {
    usage: "txn [options]",
    group: help::KEY_VALUE,
    about: "Compare keys, then run one of two lists of requests, all in one transaction",
    details: "Compare keys, then run one of two lists of requests, all in one transaction.\n\n\
              Standard input has three parts with an empty line after each: compares such as mod(\"key1\") > \"0\",\n\
              requests (put, get, del) to execute if all compares succeed, and requests to execute otherwise.\n\
              Targets are ver, create, mod, value and lease; operators are =, !=, < and >.",
    flags: &[short('i', flag("interactive", Kind::Bool, "false", "print a heading for each part"))],
    run: Some(|call| Box::pin(txn(call))),
    ..DEFAULTS
};

async fn txn(mut call: Call) -> Result<(), Failure> {
    if !call.args.is_empty() {
        return Err(Failure::args("txn command does not accept argument"));
    }
    // The password of `--user` comes first on stdin.
    let session = call.waiting_session().await?;
    let headings = call.flags.is_on("interactive");
    let request = TxnRequest {
        compare: parse_section(headings, "compares:", compare)?,
        success: parse_section(headings, "success requests (get, put, del):", operation)?,
        failure: parse_section(headings, "failure requests (get, put, del):", operation)?,
    };
    let response = session.client.txn(request).await?;
    session.show(&Output::Txn(&response))
}

const FORM: &str = "give comparisons such as value(\"KEY\") = \"1\", then commands such as put KEY VALUE for success, then \
                    those for failure, and an empty line after each of the three parts";
const QUOTES: &str = "put the key and the value of a comparison in double quotes, as in mod(\"KEY\") > \"0\", with spaces \
                      around the operator";

fn bad_input_error(text: impl std::fmt::Display) -> Failure {
    Failure::new(code::BAD_INPUT, text)
}

/// Parses lines up to the next empty one.
fn parse_section<T>(
    with_heading: bool,
    heading: &str,
    read: fn(&[u8]) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    if with_heading {
        println!("{heading}");
    }
    let mut items = Vec::new();
    loop {
        let mut line = Vec::new();
        cli::stdio::input().read_until(b'\n', &mut line).map_err(bad_input_error)?;
        match std::str::from_utf8(&line).map_or(line.trim_ascii(), |text| text.trim().as_bytes()) {
            _ if !line.ends_with(b"\n") => {
                return Err(bad_input_error("EOF").with_hint(FORM));
            }
            [] => return Ok(items),
            line => items.push(read(line)?),
        }
    }
}

fn operation(line: &[u8]) -> Result<RequestOp, Failure> {
    let words: Vec<Bytes> = words(line)?.into_iter().map(Bytes::from).collect();
    let line = String::from_utf8_lossy(line);
    if words.len() < 2 {
        return Err(bad_input_error(format!("invalid txn compare request: {line}")).with_hint(FORM));
    }

    let invalid = || bad_input_error(format!("invalid txn request: {line}")).with_hint(FORM);
    let known = match &words[0][..] {
        b"get" => get::FLAGS,
        b"put" => put::FLAGS,
        b"del" => del::FLAGS,
        _ => return Err(invalid()),
    };

    let mut flags = Flags::new(known.iter().chain([&HELP]).collect());
    let args = flags.parse(&words[1..]).map_err(|_| invalid())?;
    let request = match &words[0][..] {
        b"get" => Request::RequestRange(get::request(&flags, &args)?),
        b"put" => Request::RequestPut(put::request(&flags, &args)?),
        _ => Request::RequestDeleteRange(del::request(&flags, &args)?),
    };
    Ok(RequestOp { request: Some(request) })
}

/// Parses a compare: `target("key") OP "value"`.
fn compare(line: &[u8]) -> Result<Compare, Failure> {
    let line = String::from_utf8_lossy(line);
    let malformed =
        |note: String| bad_input_error(format!("malformed comparison: {line}{note}")).with_hint(FORM);
    let (target, rest) = line.split_once('(').ok_or_else(|| malformed(String::new()))?;
    let target = target.trim();
    let rest = rest.trim_start();
    let Some((key, rest)) = parse_quoted(rest) else {
        return Err(malformed(format!("; got {target}(\"\")  \"\"")).with_hint(QUOTES));
    };

    let rest = rest.trim_start().strip_prefix(')').ok_or_else(|| malformed(String::new()))?;
    // As in etcdctl, there must be a blank before the operator.
    let rest = if rest.starts_with(char::is_whitespace) { rest.trim_start() } else { "" };
    let (operator, rest) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
    let Some((value, _)) = parse_quoted(rest.trim_start()) else {
        return Err(
            malformed(format!("; got {target}({}) {operator} \"\"", golang::quote(&key))).with_hint(QUOTES)
        );
    };

    let result = match operator {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        "<" => CompareResult::Less,
        ">" => CompareResult::Greater,
        _ => return Err(malformed(format!(" (unknown operator {operator})"))),
    };

    let text = String::from_utf8_lossy(&value).into_owned();
    let number = |base| {
        golang::parse_int(&text, base)
            .map_err(|_| bad_input_error(format!("invalid txn compare request: {line}")).with_hint(FORM))
    };
    let (target, union) = match target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number(10)?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number(10)?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(10)?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(value.into())),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number(16)?)),
        _ => return Err(malformed(format!(" (unknown target {target})"))),
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: key.into(),
        target_union: Some(union),
        ..Compare::default()
    })
}

/// Parses a Go string at the start of `text`. Returns it with the remaining text.
fn parse_quoted(text: &str) -> Option<(Vec<u8>, &str)> {
    let (quoted, rest) = text.split_at_checked(quoted_len(text.as_bytes())?)?;
    let raw = quoted.strip_prefix('`').and_then(|raw| raw.strip_suffix('`'));
    Some((raw.map(Vec::from).or_else(|| golang::unquote(quoted))?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_are_parsed_and_errors_reported() {
        let read = compare(br#"mod("a\"b") > "7""#).unwrap();
        assert_eq!(
            (&read.key[..], read.result(), read.target()),
            (&b"a\"b"[..], CompareResult::Greater, CompareTarget::Mod)
        );
        assert_eq!(read.target_union, Some(TargetUnion::ModRevision(7)));
        assert_eq!(compare(b"mod(`a\"b`)\t>\t`7`").unwrap(), read);
        for (line, text) in [
            ("garbage", "malformed comparison: garbage"),
            (r#"foo("a") = "0""#, r#"malformed comparison: foo("a") = "0" (unknown target foo)"#),
            (r#"mod("a") = "x""#, r#"invalid txn compare request: mod("a") = "x""#),
            (r#"mod("a") = x"#, r#"malformed comparison: mod("a") = x; got mod("a") = """#),
            (r#"mod("a")="0""#, r#"malformed comparison: mod("a")="0"; got mod("a")  """#),
            (r#"mod(a) = "0""#, r#"malformed comparison: mod(a) = "0"; got mod("")  """#),
        ] {
            assert_eq!(compare(line.as_bytes()).unwrap_err(), bad_input_error(text));
        }
    }

    #[test]
    fn put_ignores_further_arguments_only_if_they_are_empty() {
        let put = operation(b"put a b").unwrap();
        assert_eq!(operation(br#"put a b "" """#).unwrap(), put);
        for line in [r#"put a b "" c"#, r#"put a "" b"#, r#"put a b " ""#] {
            assert_eq!(operation(line.as_bytes()).unwrap_err().code, code::BAD_ARGS, "{line}");
        }
    }

    #[test]
    fn requests_are_parsed_like_commands() {
        let read = operation(br#"put a "b c\n" --prev-kv"#).unwrap();
        let Some(Request::RequestPut(put)) = read.request else { panic!("expected a put") };
        assert_eq!((&put.value[..], put.prev_kv), (&b"b c\n"[..], true));
        assert_eq!(operation(b"foo a").unwrap_err(), bad_input_error("invalid txn request: foo a"));
        assert_eq!(operation(b"put").unwrap_err(), bad_input_error("invalid txn compare request: put"));
        assert_eq!(operation(b"get a --order zz").unwrap_err().code, code::BAD_FEATURE);
    }
}
