//! The bugs that a run may inject on purpose, each with the checker that has to find it.

/// A bug that a run injects on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are only numbers; `InjectedBug::text` says what each does")]
pub enum InjectedBug {
    M1,
    M2,
    M3,
    M4,
    M5,
    M6,
    M7,
    M8,
    M9,
    M10,
    M11,
    M12,
    M13,
    M14,
    M15,
    M16,
    M17,
    M18,
    M19,
    M20,
    M21,
    M22,
    M23,
    M24,
    M25,
    M26,
    M27,
    M28,
    M29,
    M30,
    M31,
    M32,
    M33,
    M34,
    M35,
    M36,
    M37,
    M38,
    M39,
    M40,
    M41,
    M42,
    M43,
    M44,
    M45,
    M46,
    M47,
    M48,
    M49,
    M50,
    M51,
    M52,
    M53,
    M54,
    M55,
    M56,
    M57,
    M58,
    M59,
    M60,
    M61,
    M62,
    M63,
    M64,
    M65,
    M66,
    M67,
    M68,
    M69,
    M70,
    M71,
    M72,
    M73,
    M74,
    M75,
    M76,
    M77,
    M78,
    M79,
    M80,
    M81,
    M82,
    M83,
    M84,
    M85,
    M86,
    M87,
    M88,
    M89,
    M90,
    M91,
    M92,
    M93,
}

impl InjectedBug {
    /// All injected bugs, in the order of their numbers.
    pub const ALL: [InjectedBug; 93] = [
        InjectedBug::M1,
        InjectedBug::M2,
        InjectedBug::M3,
        InjectedBug::M4,
        InjectedBug::M5,
        InjectedBug::M6,
        InjectedBug::M7,
        InjectedBug::M8,
        InjectedBug::M9,
        InjectedBug::M10,
        InjectedBug::M11,
        InjectedBug::M12,
        InjectedBug::M13,
        InjectedBug::M14,
        InjectedBug::M15,
        InjectedBug::M16,
        InjectedBug::M17,
        InjectedBug::M18,
        InjectedBug::M19,
        InjectedBug::M20,
        InjectedBug::M21,
        InjectedBug::M22,
        InjectedBug::M23,
        InjectedBug::M24,
        InjectedBug::M25,
        InjectedBug::M26,
        InjectedBug::M27,
        InjectedBug::M28,
        InjectedBug::M29,
        InjectedBug::M30,
        InjectedBug::M31,
        InjectedBug::M32,
        InjectedBug::M33,
        InjectedBug::M34,
        InjectedBug::M35,
        InjectedBug::M36,
        InjectedBug::M37,
        InjectedBug::M38,
        InjectedBug::M39,
        InjectedBug::M40,
        InjectedBug::M41,
        InjectedBug::M42,
        InjectedBug::M43,
        InjectedBug::M44,
        InjectedBug::M45,
        InjectedBug::M46,
        InjectedBug::M47,
        InjectedBug::M48,
        InjectedBug::M49,
        InjectedBug::M50,
        InjectedBug::M51,
        InjectedBug::M52,
        InjectedBug::M53,
        InjectedBug::M54,
        InjectedBug::M55,
        InjectedBug::M56,
        InjectedBug::M57,
        InjectedBug::M58,
        InjectedBug::M59,
        InjectedBug::M60,
        InjectedBug::M61,
        InjectedBug::M62,
        InjectedBug::M63,
        InjectedBug::M64,
        InjectedBug::M65,
        InjectedBug::M66,
        InjectedBug::M67,
        InjectedBug::M68,
        InjectedBug::M69,
        InjectedBug::M70,
        InjectedBug::M71,
        InjectedBug::M72,
        InjectedBug::M73,
        InjectedBug::M74,
        InjectedBug::M75,
        InjectedBug::M76,
        InjectedBug::M77,
        InjectedBug::M78,
        InjectedBug::M79,
        InjectedBug::M80,
        InjectedBug::M81,
        InjectedBug::M82,
        InjectedBug::M83,
        InjectedBug::M84,
        InjectedBug::M85,
        InjectedBug::M86,
        InjectedBug::M87,
        InjectedBug::M88,
        InjectedBug::M89,
        InjectedBug::M90,
        InjectedBug::M91,
        InjectedBug::M92,
        InjectedBug::M93,
    ];

    /// The name by which a run selects this bug, such as `M1`.
    pub fn name(self) -> &'static str {
        self.row().0
    }

    /// The name of the checker that has to report this bug, such as `C1`.
    pub fn checker(self) -> &'static str {
        self.row().1
    }

    /// A short description of the wrong behaviour.
    pub fn text(self) -> &'static str {
        self.row().2
    }

    /// True if the bug shows only in a cluster of several members.
    pub fn needs_several_members(self) -> bool {
        use InjectedBug::*;
        const OF_CLUSTERS: &[InjectedBug] = &[
            M2, M3, M5, M6, M7, M12, M14, M21, M22, M27, M29, M31, M32, M33, M36, M37, M38, M42, M43, M45,
            M47, M48, M49, M50, M51, M52, M53, M55, M60, M61, M62, M67, M68, M69, M70, M71, M76, M77, M78,
            M79, M90, M91, M92, M93,
        ];
        OF_CLUSTERS.contains(&self) || self.needs_corruption()
    }

    /// True if the bug shows only in a run with corruption.
    pub fn needs_corruption(self) -> bool {
        use InjectedBug::*;
        [M80, M81, M82, M83, M84, M85, M86, M87, M88].contains(&self)
    }

    /// Finds a bug by its name, as [`InjectedBug::name`] gives it.
    pub fn by_name(name: &str) -> Option<InjectedBug> {
        InjectedBug::ALL.into_iter().find(|bug| bug.name() == name)
    }

    /// The bug's name, the checker that has to report it, and its description.
    fn row(self) -> (&'static str, &'static str, &'static str) {
        match self {
            InjectedBug::M1 => ("M1", "C8", "a log write is reported as durable without a sync"),
            InjectedBug::M2 => ("M2", "C6", "what is on the leader's disk alone counts as committed"),
            InjectedBug::M3 => {
                ("M3", "C9", "votes and acknowledgements leave before the disk has what they speak for")
            }
            InjectedBug::M4 => {
                ("M4", "C6", "a checkpoint's state is one entry ahead of the index that it names")
            }
            InjectedBug::M5 => {
                ("M5", "C9", "who leads counts what a majority has as committed, whoever made it")
            }
            InjectedBug::M6 => ("M6", "C1", "who leads answers reads without asking the others"),
            InjectedBug::M7 => ("M7", "C1", "all rounds of linearizable reads have one name"),
            InjectedBug::M8 => ("M8", "C5", "a progress message overtakes queued events"),
            InjectedBug::M9 => ("M9", "C4", "the deletes of the compact revision are gone"),
            InjectedBug::M10 => ("M10", "C3", "an event is delivered again after a watch was behind"),
            InjectedBug::M11 => ("M11", "C3", "the events of a revision come in two responses"),
            InjectedBug::M12 => ("M12", "C7", "who led once goes on ending leases, by way of who leads now"),
            InjectedBug::M13 => ("M13", "C7", "leases go by the wall clock"),
            InjectedBug::M14 => {
                ("M14", "C6", "only the member that a client asked looks whether a transaction is valid")
            }
            InjectedBug::M15 => ("M15", "C8", "recovery takes frames whatever their check sums say"),
            InjectedBug::M16 => ("M16", "C8", "recovery cuts at damage although it was durable"),
            InjectedBug::M17 => ("M17", "C8", "a failed log write is taken for a good one"),
            InjectedBug::M18 => ("M18", "C8", "a log buffer is used again before its write is complete"),
            InjectedBug::M19 => ("M19", "C14", "apply walks keys in the order of a random hash"),
            InjectedBug::M20 => ("M20", "C11", "nobody asks what a user may do in a nested transaction"),
            InjectedBug::M21 => ("M21", "C12", "nobody knows who was removed from the cluster"),
            InjectedBug::M22 => ("M22", "C12", "who leads goes on leading while its disk stands still"),
            InjectedBug::M23 => ("M23", "C4", "a watcher whose stream is full loses the event"),
            InjectedBug::M24 => ("M24", "C1", "a definite error is told after proposing"),
            InjectedBug::M25 => ("M25", "C10", "after a start the revision is that of the newest key"),
            InjectedBug::M26 => ("M26", "C13", "answers are made although nobody reads them"),
            InjectedBug::M27 => ("M27", "C6", "the state that another member is sent lacks the leases"),
            InjectedBug::M28 => ("M28", "C12", "each connection gets the share of a whole client"),
            InjectedBug::M29 => {
                ("M29", "C15", "the clean-up of a call deletes a key that another call has used")
            }
            InjectedBug::M30 => {
                ("M30", "C15", "a client that had to wait for a lock is told the revision of its entry")
            }
            InjectedBug::M31 => ("M31", "C16", "attempts to connect wait behind those to silent members"),
            InjectedBug::M32 => ("M32", "C16", "the leader sends a slow member more than its stream holds"),
            InjectedBug::M34 => ("M34", "C17", "a segment is mapped before its file is durable"),
            InjectedBug::M35 => ("M35", "C1", "a read that waits for records in files pins no revision"),
            InjectedBug::M36 => ("M36", "C12", "a read does not go on after its fetch"),
            InjectedBug::M37 => ("M37", "C18", "a shadow applies some puts with another value"),
            InjectedBug::M38 => ("M38", "C18", "a shadow that is over its quota raises the alarm"),
            InjectedBug::M39 => ("M39", "C19", "a backup continues its chain after a restore of the cluster"),
            InjectedBug::M40 => ("M40", "C19", "a backup ends a revision at a fragment"),
            InjectedBug::M41 => ("M41", "C20", "a lone member that stops waits for a frozen client"),
            InjectedBug::M42 => ("M42", "C21", "the age of a learner's data counts from the answer"),
            InjectedBug::M43 => ("M43", "C22", "--avoid-leading has no effect"),
            InjectedBug::M44 => ("M44", "C23", "the alarm NOSPACE ends as soon as there is room"),
            InjectedBug::M45 => ("M45", "C6", "the members of a snapshot are taken from its database"),
            InjectedBug::M46 => ("M46", "C11", "a watch outlives the permission of its user"),
            InjectedBug::M47 => ("M47", "C24", "a call of MoveLeader takes the place of the one before it"),
            InjectedBug::M48 => {
                ("M48", "C25", "the answer to a round of ReadIndex counts only until it is repeated")
            }
            InjectedBug::M49 => ("M49", "C26", "a leader hands over after a short stall of its disk"),
            InjectedBug::M50 => ("M50", "C27", "Raft does not learn that a learner was promoted"),
            InjectedBug::M51 => ("M51", "C1", "the only voter reads without ReadIndex beside a learner"),
            InjectedBug::M52 => ("M52", "C24", "the key of a contender stays if several calls have used it"),
            InjectedBug::M53 => ("M53", "C28", "an entry is applied however much memory it needs"),
            InjectedBug::M54 => ("M54", "C28", "each request is admitted as if it were the only one"),
            InjectedBug::M55 => {
                ("M55", "C28", "the log for other members is kept whatever the limit of memory")
            }
            InjectedBug::M56 => ("M56", "C19", "a backup takes all chains with one id for one history"),
            InjectedBug::M57 => ("M57", "C19", "a backup follows each step of the clock"),
            InjectedBug::M58 => ("M58", "C19", "a backup goes on although the place has lost an object"),
            InjectedBug::M59 => ("M59", "C5", "an eager progress notification is one revision ahead"),
            InjectedBug::M60 => ("M60", "C29", "a sole voter elects itself without listening for a leader"),
            InjectedBug::M61 => ("M61", "C29", "a sole voter that leads responds to a foreign leader"),
            InjectedBug::M62 => ("M62", "C30", "a membership change is applied before its commit is durable"),
            InjectedBug::M63 => ("M63", "C31", "the header of a catch-up response covers an unsent event"),
            InjectedBug::M64 => ("M64", "C31", "the stream of a denied watch stays open"),
            InjectedBug::M65 => ("M65", "C32", "a stalled client may keep any compacted data alive"),
            InjectedBug::M66 => ("M66", "C8", "only the last file of a checkpoint's batch is synced"),
            InjectedBug::M67 => ("M67", "C8", "a converted snapshot is marked without a sync"),
            InjectedBug::M68 => ("M68", "C33", "a rollback to etcd applies uncommitted entries"),
            InjectedBug::M69 => ("M69", "C34", "a full WAL counts as having space during each retry"),
            InjectedBug::M70 => ("M70", "C6", "a restart replays a learner's addition with a new limit"),
            InjectedBug::M71 => ("M71", "C7", "each member raises a lease's TTL to its own minimum"),
            InjectedBug::M72 => ("M72", "C19", "a backup does not record changes to users in its chain"),
            InjectedBug::M73 => ("M73", "C35", "a denied watch ends the other watches of its stream"),
            InjectedBug::M74 => ("M74", "C35", "a compaction cancels a watcher that keeps reading"),
            InjectedBug::M75 => ("M75", "C4", "a held watch skips the events from before the regrant"),
            InjectedBug::M76 => ("M76", "C3", "synced watchers skip what a snapshot has compacted"),
            InjectedBug::M77 => ("M77", "C8", "startup resets a WAL that was written during an install"),
            InjectedBug::M78 => ("M78", "C1", "a proposal that a snapshot contains is rejected"),
            InjectedBug::M79 => ("M79", "C11", "a deleted user's token survives a snapshot"),
            InjectedBug::M80 => ("M80", "C36", "a member under repair votes for a candidate below its floor"),
            InjectedBug::M81 => ("M81", "C36", "a restart during a repair loses the floor"),
            InjectedBug::M82 => {
                ("M82", "C36", "a member that has lost its term takes the highest one of a majority")
            }
            InjectedBug::M83 => ("M83", "C36", "a member responds to a leader before it knows its lost term"),
            InjectedBug::M84 => ("M84", "C36", "a repair takes the hard state from before the corruption"),
            InjectedBug::M85 => ("M85", "C36", "the member that a CORRUPT alarm names repairs itself"),
            InjectedBug::M86 => ("M86", "C8", "a member under repair serves before it has caught up"),
            InjectedBug::M87 => ("M87", "C36", "recovery accepts a WAL that ends before its end mark"),
            InjectedBug::M88 => ("M88", "C36", "a member votes with a WAL whose end mark is missing"),
            InjectedBug::M89 => ("M89", "C37", "a forced start leaves a quorum that is running"),
            InjectedBug::M90 => ("M90", "C38", "a read's floor is only the leader's commit index"),
            InjectedBug::M91 => ("M91", "C38", "a follower commits an offer that is not on its own disk"),
            InjectedBug::M92 => ("M92", "C38", "a leader makes offers with more than three voters"),
            InjectedBug::M93 => ("M93", "C38", "a read's floor is sent as its committed index"),
            InjectedBug::M33 => {
                ("M33", "C9", "a checkpoint is written although the log lacks its last entries")
            }
        }
    }
}
