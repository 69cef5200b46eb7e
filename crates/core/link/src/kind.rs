//! The two kinds of streams.

/// A kind of stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// All messages except appends. Also appends, while no msgapp stream is open.
    Message,
    /// Appends.
    MsgApp,
}

impl Kind {
    /// Both kinds, in the order in which the streams are opened.
    pub const ALL: [Kind; 2] = [Kind::MsgApp, Kind::Message];

    /// Returns the name in URL paths.
    pub fn path(self) -> &'static str {
        match self {
            Kind::Message => "message",
            Kind::MsgApp => "msgapp",
        }
    }

    /// Returns the name in log lines.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Message => "stream Message",
            Kind::MsgApp => "stream MsgApp v2",
        }
    }
}
