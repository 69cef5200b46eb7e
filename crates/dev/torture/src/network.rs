//! A network namespace for each member. The namespace of the round holds the clients, routes between the members, and
//! filters their packets. Links between clients and members fail only when a host vanishes.
use std::net::Ipv4Addr;

use cluster::{Host, process};

use crate::plan::{Fault, Kind};
use crate::{Result, sandbox, shaper};

const NETWORK: &str = "192.0.2.0/24";
const ROUTER: &str = "192.0.2.254";

pub fn address(member: usize) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, member as u8 + 1)
}

pub fn create(members: usize) -> Result<Vec<Host>> {
    sandbox::run("ip link set lo up")?;
    std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
    (0..members).map(create_host).collect()
}

fn create_host(member: usize) -> Result<Host> {
    let name = format!("m{}", member + 1);
    let address = address(member);
    // Without `gso_max_segs`, many TCP segments would pass the filters as one large packet, which no wire does.
    let script = format!(
        "ip netns add {name}
         ip link add {name} up type veth peer name eth0 netns {name}
         ip address add {ROUTER} peer {address} dev {name}
         ip -n {name} address add {address} peer {ROUTER} dev eth0
         ip -n {name} link set lo up
         ip -n {name} link set eth0 up gso_max_segs 1
         ip -n {name} route add {NETWORK} via {ROUTER}"
    );
    script.lines().map(str::trim).try_for_each(sandbox::run)?;
    Ok(Host { namespace: format!("/run/netns/{name}").into(), address })
}

/// Returns the number of TCP connections that the host of a member has opened. Refused attempts do not count.
pub fn opened_connections(member: usize) -> Result<u64> {
    let namespace = format!("--net=/run/netns/m{}", member + 1);
    let table = sandbox::output(process::command("nsenter").args([&namespace, "cat", "/proc/net/snmp"]), "")?;
    let counter = |wanted: &str| -> Option<u64> {
        let mut rows = table.lines().filter(|line| line.starts_with("Tcp:")).map(str::split_whitespace);
        let column = rows.next()?.position(|name| name == wanted)?;
        rows.next()?.nth(column)?.parse().ok()
    };
    let (attempts, failures) =
        counter("ActiveOpens").zip(counter("AttemptFails")).ok_or("/proc/net/snmp has no TCP counters")?;
    Ok(attempts.saturating_sub(failures))
}

/// Replaces the faults of all links.
pub fn apply(faults: &[Fault]) -> Result {
    let mut script = String::from(
        "add table ip torture
         add chain ip torture links { type filter hook forward priority 0; }
         add chain ip torture clients { type filter hook input priority 0; }
         flush table ip torture\n",
    );
    // A packet that comes back from the shaper has met the faults on its way there.
    script += &format!("add rule ip torture links iifname \"{}\" accept\n", shaper::DEVICE);

    for fault in faults.iter().filter(|fault| fault.kind.is_link() || fault.kind == Kind::Vanish) {
        let sometimes = format!("numgen random mod 100 < {}", fault.percent());
        let action = match fault.kind {
            Kind::Loss => format!("{sometimes} drop"),
            Kind::Reset => format!("ip protocol tcp {sometimes} reject with tcp reset"),
            Kind::LargeLoss => "meta length > 1400 drop".into(),
            _ => "drop".into(),
        };

        let own = address(fault.member).to_string();
        if fault.kind == Kind::Vanish {
            script += &format!("add rule ip torture clients ip saddr {own} drop\n");
        }
        let peers = fault.peer.map_or(NETWORK.into(), |peer| address(peer).to_string());
        for (from, to, is_spared) in
            [(&own, &peers, fault.kind == Kind::CutIn), (&peers, &own, fault.spares_incoming())]
        {
            if !is_spared {
                script += &format!("add rule ip torture links ip saddr {from} ip daddr {to} {action}\n");
            }
        }
    }

    sandbox::output(process::command("nft").args(["-f", "-"]), &script).map(drop)
}
