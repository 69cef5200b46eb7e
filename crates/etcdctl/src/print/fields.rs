//! The format `fields`: one `"Name" : value` per line.
use core::fmt::NumBuffer;
use std::io::Write;

use golang::{push_quoted, quote};
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::*;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;

use super::{EndpointResponse, Output, PrintError, PrintResult, Style, alarm_name};

/// Writes fields. With `hex`, ids are hexadecimal.
struct FieldWriter<'a> {
    out: &'a mut dyn Write,
    hex: bool,
    /// The lines of one key, which are written together.
    lines: Vec<u8>,
}

pub fn write(output: &Output<'_>, style: Style, out: &mut dyn Write) -> PrintResult {
    let mut writer = FieldWriter { out, hex: style.hex, lines: Vec::new() };
    match output {
        Output::Get(response) => writer.range(response),
        Output::Put(response) => writer.put(response),
        Output::Delete(response) => writer.delete(response),
        Output::Txn(response) => writer.txn(response),
        Output::Watch(response) => writer.watch(response),
        Output::LeaseGrant(response) => {
            writer.header(&response.header)?;
            writer.lease_id(response.id)?;
            writer.line("TTL", response.ttl)
        }
        Output::LeaseRevoke { response, .. } => writer.header(&response.header),
        Output::LeaseTimeToLive { response, .. } => writer.time_to_live(response),
        Output::Leases(response) => {
            writer.header(&response.header)?;
            response.leases.iter().try_for_each(|lease| writer.lease_id(lease.id))
        }
        Output::LeaseKeepAlive(response) => {
            writer.header(&response.header)?;
            writer.lease_id(response.id)?;
            writer.line("TTL", response.ttl)
        }
        Output::MemberList(response) => writer.members(response),
        Output::Health(all) => all.iter().try_for_each(|health| {
            writer.line("Endpoint", quote(health.endpoint.as_bytes()))?;
            writer.line("Health", health.error.is_empty())?;
            writer.line("Took", golang::duration(health.took))?;
            writer.line("Error", &health.error)?;
            writer.blank()
        }),
        Output::Status(all) => all.iter().try_for_each(|status| writer.status(status)),
        Output::HashKv(all) => all.iter().try_for_each(|hash| {
            writer.header(&hash.response.header)?;
            writer.line("Endpoint", quote(hash.endpoint.as_bytes()))?;
            writer.line("Hash", hash.response.hash)?;
            writer.line("HashRevision", hash.response.hash_revision)?;
            writer.blank()
        }),
        Output::Alarms(response) => {
            writer.header(&response.header)?;
            response.alarms.iter().try_for_each(|alarm| {
                writer.id("MemberID", alarm.member_id)?;
                writer.line("AlarmType", alarm_name(alarm.alarm))?;
                writer.blank()
            })
        }
        auth => writer.auth(auth),
    }
}

impl FieldWriter<'_> {
    fn line(&mut self, name: &str, value: impl std::fmt::Display) -> PrintResult {
        Ok(writeln!(self.out, "\"{name}\" : {value}")?)
    }

    fn blank(&mut self) -> PrintResult {
        Ok(writeln!(self.out)?)
    }

    fn id(&mut self, name: &str, id: u64) -> PrintResult {
        if self.hex { self.line(name, format_args!("{id:x}")) } else { self.line(name, id) }
    }

    fn lease_id(&mut self, id: i64) -> PrintResult {
        if self.hex { self.line("ID", format_args!("{id:016x}")) } else { self.line("ID", id) }
    }

    fn header(&mut self, header: &Option<ResponseHeader>) -> PrintResult {
        let header = header.unwrap_or_default();
        self.id("ClusterID", header.cluster_id)?;
        self.id("MemberID", header.member_id)?;
        if header.revision > 0 {
            self.line("Revision", header.revision)?;
        }
        self.line("RaftTerm", header.raft_term)
    }

    fn key_value(&mut self, prefix: &str, kv: &KeyValue) -> PrintResult {
        let lines = &mut self.lines;
        lines.clear();
        push_quoted_line(lines, prefix, "Key", &kv.key);
        push_number_line(lines, prefix, "CreateRevision", kv.create_revision);
        push_number_line(lines, prefix, "ModRevision", kv.mod_revision);
        push_number_line(lines, prefix, "Version", kv.version);
        push_quoted_line(lines, prefix, "Value", &kv.value);
        if self.hex {
            writeln!(lines, "\"{prefix}Lease\" : {:016x}", kv.lease)?;
        } else {
            push_number_line(lines, prefix, "Lease", kv.lease);
        }
        Ok(self.out.write_all(lines)?)
    }

    fn range(&mut self, response: &RangeResponse) -> PrintResult {
        self.header(&response.header)?;
        response.kvs.iter().try_for_each(|kv| self.key_value("", kv))?;
        self.line("More", response.more)?;
        self.line("Count", response.count)
    }

    fn put(&mut self, response: &PutResponse) -> PrintResult {
        self.header(&response.header)?;
        response.prev_kv.iter().try_for_each(|kv| self.key_value("Prev", kv))
    }

    fn delete(&mut self, response: &DeleteRangeResponse) -> PrintResult {
        self.header(&response.header)?;
        self.line("Deleted", response.deleted)?;
        response.prev_kvs.iter().try_for_each(|kv| self.key_value("Prev", kv))
    }

    fn txn(&mut self, response: &TxnResponse) -> PrintResult {
        self.header(&response.header)?;
        self.line("Succeeded", response.succeeded)?;
        response.responses.iter().try_for_each(|op| match &op.response {
            Some(Response::ResponseRange(response)) => self.range(response),
            Some(Response::ResponsePut(response)) => self.put(response),
            Some(Response::ResponseDeleteRange(response)) => self.delete(response),
            Some(Response::ResponseTxn(_)) | None => {
                Ok(writeln!(self.out, "\"Unknown\" : {:?}", "nested txn")?)
            }
        })
    }

    fn watch(&mut self, response: &WatchResponse) -> PrintResult {
        self.header(&response.header)?;
        response.events.iter().try_for_each(|event| {
            let kind = EventType::try_from(event.r#type).unwrap_or(EventType::Put);
            self.line("Type", kind.as_str_name())?;
            event.prev_kv.iter().try_for_each(|kv| self.key_value("Prev", kv))?;
            event.kv.iter().try_for_each(|kv| self.key_value("", kv))
        })
    }

    fn time_to_live(&mut self, response: &LeaseTimeToLiveResponse) -> PrintResult {
        self.header(&response.header)?;
        self.lease_id(response.id)?;
        self.line("TTL", response.ttl)?;
        self.line("GrantedTTL", response.granted_ttl)?;
        response.keys.iter().try_for_each(|key| self.line("Key", quote(key)))
    }

    fn members(&mut self, response: &MemberListResponse) -> PrintResult {
        self.header(&response.header)?;
        response.members.iter().try_for_each(|member| {
            self.id("ID", member.id)?;
            self.line("Name", quote(member.name.as_bytes()))?;
            member.peer_ur_ls.iter().try_for_each(|url| self.line("PeerURL", quote(url.as_bytes())))?;
            member.client_ur_ls.iter().try_for_each(|url| self.line("ClientURL", quote(url.as_bytes())))?;
            self.line("IsLearner", member.is_learner)?;
            self.blank()
        })
    }

    fn status(&mut self, status: &EndpointResponse<StatusResponse>) -> PrintResult {
        let response = &status.response;
        let downgrade = response.downgrade_info.clone().unwrap_or_default();
        self.header(&response.header)?;
        self.line("Version", quote(response.version.as_bytes()))?;
        self.line("StorageVersion", quote(response.storage_version.as_bytes()))?;
        self.line("DBSize", response.db_size)?;
        self.line("DBSizeInUse", response.db_size_in_use)?;
        self.line("DBSizeQuota", response.db_size_quota)?;
        self.line("Leader", response.leader)?;
        self.line("IsLearner", response.is_learner)?;
        self.line("RaftIndex", response.raft_index)?;
        self.line("RaftAppliedIndex", response.raft_applied_index)?;
        self.line("Errors", format_args!("[{}]", response.errors.join(" ")))?;
        self.line("Endpoint", quote(status.endpoint.as_bytes()))?;
        self.line("DowngradeTargetVersion", quote(downgrade.target_version.as_bytes()))?;
        self.line("DowngradeEnabled", downgrade.enabled)?;
        self.blank()
    }

    fn auth(&mut self, output: &Output<'_>) -> PrintResult {
        match output {
            Output::UserAdd { response, .. } => self.header(&response.header),
            Output::UserDelete { response, .. } => self.header(&response.header),
            Output::UserPassword(response) => self.header(&response.header),
            Output::UserGrantRole { response, .. } => self.header(&response.header),
            Output::UserRevokeRole { response, .. } => self.header(&response.header),
            Output::RoleAdd { response, .. } => self.header(&response.header),
            Output::RoleDelete { response, .. } => self.header(&response.header),
            Output::RoleGrant { response, .. } => self.header(&response.header),
            Output::RoleRevoke { response, .. } => self.header(&response.header),
            Output::RoleGet { response, .. } => {
                self.header(&response.header)?;
                response.perm.iter().try_for_each(|permission| {
                    self.line("PermType", format_args!(" {}", permission.perm_type().as_str_name()))?;
                    self.line("Key", quote(&permission.key))?;
                    self.line("RangeEnd", quote(&permission.range_end))
                })
            }
            Output::RoleList(response) => {
                self.header(&response.header)?;
                let roles: String =
                    response.roles.iter().map(|role| format!(" {}", quote(role.as_bytes()))).collect();
                Ok(writeln!(self.out, "\"Roles\" :{roles}")?)
            }
            _ => Err(PrintError::Unsupported),
        }
    }
}

fn push_name(lines: &mut Vec<u8>, prefix: &str, name: &str) {
    for part in ["\"", prefix, name, "\" : "] {
        lines.extend_from_slice(part.as_bytes());
    }
}

fn push_quoted_line(lines: &mut Vec<u8>, prefix: &str, name: &str, value: &[u8]) {
    push_name(lines, prefix, name);
    push_quoted(lines, value);
    lines.push(b'\n');
}

fn push_number_line(lines: &mut Vec<u8>, prefix: &str, name: &str, value: i64) {
    push_name(lines, prefix, name);
    lines.extend_from_slice(value.format_into(&mut NumBuffer::new()).as_bytes());
    lines.push(b'\n');
}
