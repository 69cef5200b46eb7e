//! The errors with which a member refuses a call that it has not executed. The server sends these texts, and the client
//! and the gRPC proxy recognize them. The module is internal to Balsa.

/// Metadata that asks an unhealthy member to refuse a call instead of letting it wait.
pub const HAS_ALTERNATIVE: &str = "balsa-has-alternative";

/// The member is unhealthy, and another one serves.
pub const OTHERS_SERVE: &str = "etcdserver: this member cannot serve now, but others can; the request was not executed, send it to another endpoint";
/// The member is unhealthy, and knows of no other that serves.
pub const CUT_OFF: &str =
    "etcdserver: this member cannot serve now; the request was not executed, send it to another endpoint";
/// Like [`CUT_OFF`], for streams, during a start, and once load balancers have noticed the fault.
pub const STILL_CUT_OFF: &str =
    "etcdserver: this member still cannot serve; the request was not executed, send it to another endpoint";
/// The beginning of the refusal of a read that has found damaged data. A description of the damage follows.
pub const UNREADABLE: &str = "etcdserver: this member cannot serve now, because ";
/// The member knows that its data is wrong.
pub const WRONG_DATA: &str = "etcdserver: this member cannot serve now, because its data is damaged; use another member if there is one, and run 'etcdctl diagnostic'";
/// The call has waited in vain for space in the audit log.
pub const AUDIT_BLOCKED: &str = "etcdserver: request refused because the audit log cannot be written";
/// The member is a learner. Go etcd has this text too.
pub const NOT_FOR_LEARNER: &str = "etcdserver: rpc not supported for learner";
/// etcd's Go client retries even a write after exactly this text.
pub const NO_CONNECTION: &str = "there is no connection available";

const FAILED_PRECONDITION: i32 = 9;
const UNAVAILABLE: i32 = 14;

/// What a refusal says about its member. A member that may recover sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Refusal {
    /// The member lets a call without [`HAS_ALTERNATIVE`] wait, and may recover in time.
    Passing,
    /// The member refuses the call again, whatever its metadata.
    Lasting,
}

impl Refusal {
    /// Returns the refusal that a gRPC status stands for, or `None` if the call may have been executed.
    ///
    /// The code matters: a member that finds its data wrong after a write sends [`WRONG_DATA`] with the code Unknown.
    pub fn of(code: i32, text: &str) -> Option<Refusal> {
        // Released members word the advice after the semicolon differently.
        let begins_like = |known: &str| text.split(';').next() == known.split(';').next();
        let is_passing = [OTHERS_SERVE, CUT_OFF, STILL_CUT_OFF, AUDIT_BLOCKED].into_iter().any(begins_like);
        match code {
            // Go etcd 3.5 sends this text with the code Unavailable.
            FAILED_PRECONDITION | UNAVAILABLE if text == NOT_FOR_LEARNER => Some(Refusal::Lasting),
            UNAVAILABLE if begins_like(WRONG_DATA) => Some(Refusal::Lasting),
            UNAVAILABLE if is_passing || text.starts_with(UNREADABLE) => Some(Refusal::Passing),
            _ => None,
        }
    }
}
