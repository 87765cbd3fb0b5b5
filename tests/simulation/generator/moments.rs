//! The dangerous moments. Some bugs show only at such a moment, so a search must have all of them.

macro_rules! moments {
    ($($moment:ident: $name:literal,)*) => {
        #[derive(Clone, Copy, Debug)]
        pub(super) enum Moment {
            $($moment,)*
        }

        impl Moment {
            pub(super) const ALL: &[Moment] = &[$(Moment::$moment,)*];

            pub(super) fn name(self) -> &'static str {
                match self {
                    $(Moment::$moment => $name,)*
                }
            }
        }
    };
}

moments! {
    AbandonedWrite: "a client leaves without the result of its write",
    DelayedCopy: "a copy of a write arrives long after the original",
    LastRequestBeforeFin: "a ZooKeeper client hangs up right after its last request",
    WriteWithLostLock: "a holder writes after it has lost its lock",
    ReadAtLaggingNode: "a read goes to a node that lacks an acknowledged write",
    ReadDuringRound: "such a read arrives while the node has a ReadIndex round in flight",
    FenceRace: "a fenced write races the release of its lock",
    CopyRace: "a copy of a write races the eviction of its result",
    RequestWithoutQuorum: "a client stays with a node that is cut off",
    HolderWithoutQuorum: "a session stays with a node that is cut off",
    DeadClient: "a client dies with an open session",
    SuccessorOfDrained: "an instance registers at the address of a drained one",
    ZnodeResume: "a stream of znodes resumes after it has missed changes",
    ServiceResume: "a stream of services resumes after it has missed changes",
    ListResume: "a stream of lists resumes after it has missed changes",
    PollResume: "a poll follows changes that its client has missed",
    ZooKeeperResume: "a ZooKeeper client restores watches that have missed changes",
    InvalidEntry: "a Curator consumer finds an entry that it cannot read",
    ResumeAtLaggingNode: "a consumer resumes at a node that is behind it",
    ResumeTooOld: "a consumer resumes from before the node's history",
    SlowReaderReset: "a node skips changes for a slow reader",
    FilterChange: "a change brings an instance into a consumer's filter",
    HiddenInstance: "a consumer may read a service, but not one of its instances",
    PermissionChange: "new permissions change what a connected consumer may see",
    Refusal: "a consumer is refused",
    MemberCatchesUp: "a member catches up over a narrow link",
    MemberFallsBehind: "a member's link carries less than the writes",
    DrainWaits: "a drain waits for a consumer",
    DrainAtSilentNode: "only consumers at a node that does not report have missed a drain",
    DrainConfirmed: "a drain is confirmed for a connected consumer",
    DrainWithReceipt: "a drain is confirmed for a consumer that sends receipts",
}
