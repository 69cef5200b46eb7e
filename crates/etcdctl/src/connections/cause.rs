//! Turns the errors of attempts to connect into a cause and a next step.

use client::Obstacle;

const USE_CLIENT_PORT: &str = "use the client port, usually 2379";
const USUAL_PEER_PORT: &str = ":2380";

/// Returns an endpoint without its scheme.
pub fn address(endpoint: &str) -> &str {
    let endpoint = endpoint.trim().trim_end_matches('/');
    endpoint.split_once("://").map_or(endpoint, |(_, address)| address)
}

/// Describes an endpoint without a connection. `reason` is the text of the last attempt's error, and `setting` is where
/// the user names the endpoint.
pub fn unreachable(url: &str, obstacle: Obstacle, reason: &str, setting: &str) -> String {
    let Some((cause, advice)) = diagnose(obstacle, setting) else { return reason.to_owned() };
    let address = address(url);
    let is_socket = url.starts_with("unix");
    if !is_socket && let Some(mistake) = syntax_mistake(address) {
        return format!("cannot connect to \"{address}\": {mistake}; correct {setting}");
    }

    let has_port = address.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
    let advice = if !is_socket && !has_port {
        "without a port, 443 is used, so add the client port, usually :2379".to_owned()
    } else if address.ends_with(USUAL_PEER_PORT) {
        format!("2380 is usually the peer port, so try the client port, 2379, in {setting}")
    } else if obstacle == Obstacle::NobodyListens && !is_socket && !is_loopback(address) {
        format!(
            "{advice}. If it runs, add this address to its --listen-client-urls, which has only localhost by default"
        )
    } else {
        advice
    };
    let detail = reason.rsplit(": ").next().unwrap_or(reason);
    format!("cannot connect to {url}: {cause} ({detail}); {advice}")
}

/// Returns an addition to the client's own explanation, if the endpoint may be a peer port.
pub fn wrong_port(url: &str, obstacle: Obstacle) -> Option<String> {
    let may_be_wrong = url.ends_with(USUAL_PEER_PORT) || obstacle == Obstacle::NoClientPort;
    may_be_wrong.then(|| format!("{url} may be the peer port or the metrics port; {USE_CLIENT_PORT}"))
}

/// Describes a request that has timed out on a working connection. `flag` sets its timeout.
pub fn slow_request(url: &str, flag: &str) -> String {
    format!(
        "{url} is connected, but the request did not finish in time; check with 'etcdctl diagnostic' that the \
         cluster has a quorum, or raise {flag}"
    )
}

fn is_loopback(address: &str) -> bool {
    ["127.", "localhost:", "[::1]"].iter().any(|start| address.starts_with(start))
}

fn syntax_mistake(address: &str) -> Option<&'static str> {
    let port = address.rsplit_once(':').map(|(_, port)| port).filter(|port| !port.ends_with(']'));
    if address.contains([' ', ';']) {
        Some("endpoints must be separated by commas")
    } else if address.contains("://") {
        Some("the scheme must be http, https, unix or unixs")
    } else if port.is_some_and(|port| port.parse::<u16>().is_err()) {
        Some("the port must be a number up to 65535")
    } else {
        None
    }
}

/// Returns the cause and the next step, unless the client explains the obstacle itself.
fn diagnose(obstacle: Obstacle, setting: &str) -> Option<(&'static str, String)> {
    Some(match obstacle {
        Obstacle::NoClientPort | Obstacle::Certificate | Obstacle::Tls => return None,
        Obstacle::UnknownName => ("the name cannot be resolved", format!("correct {setting}, or check DNS")),
        Obstacle::NobodyListens => {
            ("nothing listens there", format!("start the server, or correct {setting}"))
        }
        Obstacle::SilentHost => (
            "the host does not answer",
            format!("check {setting}, DNS, the firewall, and that the host is up"),
        ),
        Obstacle::SilentServer => (
            "the server does not answer",
            format!(
                "a starting member waits for a quorum, so start the other members. Otherwise check {setting}, and run \
                 'etcdctl diagnostic'"
            ),
        ),
        Obstacle::Unreachable => {
            ("the address cannot be reached", format!("check {setting}, and the network or the socket"))
        }
        Obstacle::NoTls => (
            "the server does not use TLS there",
            format!("{USE_CLIENT_PORT}, and http:// if that has no TLS"),
        ),
        Obstacle::OtherProtocol => ("another kind of server listens there", USE_CLIENT_PORT.to_owned()),
        Obstacle::Closed => (
            "the server closes the connection, as a peer port or a proxy without a backend does",
            format!("{USE_CLIENT_PORT}, or read the server's log"),
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mistake_gets_its_cause_and_a_next_step() {
        use Obstacle::*;
        let dial = |obstacle, error: &str| {
            (obstacle, format!("transport: Error while dialing: dial tcp a:1: {error}"))
        };
        let refused = dial(NobodyListens, "connect: connection refused");
        let unknown = dial(UnknownName, "lookup a on 10.0.0.1:53: no such host");
        let closed = (Closed, "error reading server preface: EOF".to_owned());
        for (url, (obstacle, reason), expected) in [
            (
                "http://a:1",
                &refused,
                "http://a:1: nothing listens there (connection refused); start the server",
            ),
            ("http://10.0.0.1:1", &refused, "add this address to its --listen-client-urls"),
            ("http://a:1", &(SilentServer, "i/o timeout".to_owned()), "start the other members"),
            ("http://a:1", &unknown, "the name cannot be resolved (no such host); correct --endpoints"),
            ("http://a:1", &dial(SilentHost, "i/o timeout"), "the host does not answer (i/o timeout); check"),
            (
                "http://a:1",
                &dial(Unreachable, "connect: no route to host"),
                "cannot be reached (no route to host)",
            ),
            ("http://a:1", &closed, "as a peer port or a proxy without a backend does (EOF); use the client"),
            ("http://a:2380", &closed, "2380 is usually the peer port"),
            ("http://a", &refused, "without a port, 443 is used"),
            ("http://[::1]", &refused, "without a port, 443 is used"),
            ("http://[::1]:1", &refused, "start the server"),
            ("unix:///a b", &dial(NobodyListens, "connect: no such file or directory"), "start the server"),
            ("http://a:1 b:1", &unknown, "\"a:1 b:1\": endpoints must be separated by commas"),
            ("http://tcp://a:1", &unknown, "\"tcp://a:1\": the scheme must be"),
            ("http://a:99999", &dial(UnknownName, "invalid port"), "the port must be a number"),
        ] {
            let text = unreachable(url, *obstacle, reason, "--endpoints");
            assert!(text.contains(expected), "{text}");
        }
    }
}
