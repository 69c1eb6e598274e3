//! The kinds of port on which a member listens. Each has its own connections, memory budgets and routes.

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum PortKind {
    #[default]
    Client,
    Admin,
    Metrics,
    Peer,
}

impl PortKind {
    pub(crate) const ALL: [PortKind; 4] = [Self::Client, Self::Admin, Self::Metrics, Self::Peer];

    pub(crate) fn name(self) -> &'static str {
        match self {
            PortKind::Client => "client",
            PortKind::Admin => "admin",
            PortKind::Metrics => "metrics",
            PortKind::Peer => "peer",
        }
    }
}
