//! The commands and their flags.

use cli::Kind::{Bool, Duration, Int, List, Text, Uint};
use cli::flag::flag;
use cli::{Command, Flag};

/// What a command runs.
#[derive(Clone, Copy)]
pub enum Program {
    Gateway,
    GrpcProxy,
}

pub static ROOT: Command<Program> =
    Command { usage: "etcd", subcommands: &[&GATEWAY, &GRPC_PROXY], ..Command::DEFAULTS };

static GATEWAY: Command<Program> = Command {
    usage: "gateway",
    about: "A TCP proxy that passes each connection to a member",
    subcommands: &[&GATEWAY_START],
    ..Command::DEFAULTS
};

static GATEWAY_START: Command<Program> = Command {
    usage: "start",
    about: "Start the gateway",
    flags: &[
        LISTEN_ADDR,
        ENDPOINTS,
        DISCOVERY_SRV,
        DISCOVERY_SRV_NAME,
        INSECURE_DISCOVERY,
        flag("trusted-ca-file", Text, "", "CA certificates that verify the endpoints from --discovery-srv"),
        flag("retry-delay", Duration, "1m0s", "time until a failed endpoint is checked again"),
    ],
    run: Some(Program::Gateway),
    ..Command::DEFAULTS
};

static GRPC_PROXY: Command<Program> = Command {
    usage: "grpc-proxy",
    about: "A proxy that forwards gRPC calls to a member and shares watches",
    subcommands: &[&GRPC_PROXY_START],
    ..Command::DEFAULTS
};

static GRPC_PROXY_START: Command<Program> = Command {
    usage: "start",
    about: "Start the gRPC proxy",
    flags: &[
        LISTEN_ADDR,
        ENDPOINTS,
        DISCOVERY_SRV,
        DISCOVERY_SRV_NAME,
        INSECURE_DISCOVERY,
        flag("metrics-addr", Text, "", "URL of a further listener for metrics and health checks"),
        flag(
            "endpoints-auto-sync-interval",
            Duration,
            "0s",
            "interval of updates from the member list; 0 is off",
        ),
        flag(
            "dial-keepalive-time",
            Duration,
            "0s",
            "interval of pings to the member, at least 10s; 0 is off",
        ),
        flag("dial-keepalive-timeout", Duration, "20s", "time for the member to respond to a ping"),
        flag("permit-without-stream", Bool, "false", "ping the member also while there are no calls"),
        flag("advertise-client-url", Text, "127.0.0.1:23790", "address of this proxy in member lists"),
        flag("resolver-prefix", Text, "", "key prefix under which proxies register"),
        flag("resolver-ttl", Int, "0", "time to live of the registration in seconds"),
        flag("namespace", Text, "", "prefix that is added to all keys"),
        flag("enable-pprof", Bool, "false", "serve CPU profiles to clients below /debug/pprof/"),
        flag("data-dir", Text, "default.proxy", "directory for the certificate of --auto-tls"),
        flag("max-send-bytes", Int, "1572864", "maximum size of a request to the member"),
        flag("max-recv-bytes", Int, "2147483647", "maximum size of a response of the member"),
        flag("grpc-keepalive-min-time", Duration, "5s", "minimum interval of the pings of a client"),
        flag("grpc-keepalive-interval", Duration, "2h0m0s", "interval of pings to silent clients; 0 is off"),
        flag("grpc-keepalive-timeout", Duration, "20s", "time for a client to respond to a ping"),
        flag(
            "max-concurrent-streams",
            Uint,
            "4294967295",
            "maximum number of concurrent calls of a connection",
        ),
        flag("cert", Text, "", "client certificate for members; its common name must be empty"),
        flag("key", Text, "", "private key of --cert"),
        flag("cacert", Text, "", "CA certificates that verify members"),
        flag("insecure-skip-tls-verify", Bool, "false", "accept any certificate of a member"),
        flag("cert-file", Text, "", "certificate of the listener"),
        flag("key-file", Text, "", "private key of --cert-file"),
        flag(
            "trusted-ca-file",
            Text,
            "",
            "CA certificates that verify clients; each client then needs a certificate",
        ),
        flag("client-crl-file", Text, "", "revocation list for the certificates of clients"),
        flag("auto-tls", Bool, "false", "generate a self-signed certificate for the listener"),
        flag("self-signed-cert-validity", Uint, "1", "validity of the generated certificate in years"),
        flag("listen-cipher-suites", List, "", "cipher suites of the listener for TLS 1.2"),
        flag("tls-min-version", Text, "TLS1.2", "lowest TLS version of the listener: TLS1.2 or TLS1.3"),
        flag("tls-max-version", Text, "", "highest TLS version of the listener: TLS1.2 or TLS1.3"),
        flag(
            "experimental-serializable-ordering",
            Bool,
            "false",
            "never serve a read from an older revision",
        ),
        flag("experimental-leasing-prefix", Text, "", "not supported"),
        flag("experimental-enable-grpc-logging", Bool, "false", "log each call, without its messages"),
        flag("debug", Bool, "false", "log at the level debug"),
    ],
    run: Some(Program::GrpcProxy),
    ..Command::DEFAULTS
};

const LISTEN_ADDR: Flag = flag("listen-addr", Text, "127.0.0.1:23790", "address to listen on");
const ENDPOINTS: Flag = flag("endpoints", List, "127.0.0.1:2379", "client endpoints of the members");
const DISCOVERY_SRV: Flag = flag("discovery-srv", Text, "", "domain whose SRV records replace --endpoints");
const DISCOVERY_SRV_NAME: Flag = flag("discovery-srv-name", Text, "", "suffix of the service in SRV records");
const INSECURE_DISCOVERY: Flag = flag(
    "insecure-discovery",
    Bool,
    "false",
    "accept endpoints from SRV records without a certificate for the domain",
);
