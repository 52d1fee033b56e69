//! The steps of a migration, as shell commands. Variables stand for values that only the operator knows.

use super::facts::{ClusterSurvey, SurveyedMember};
use super::releases;
use etchd_stdx::text::{quoted, visible};

/// One step of a migration.
pub(super) struct MigrationStep {
    /// What the step does, and what its variables stand for.
    pub text: String,
    pub actions: Vec<StepAction>,
}

/// A part of a step.
pub(super) struct StepAction {
    /// The member on whose machine to perform it, or `None` for this machine.
    pub machine: Option<String>,
    pub what: ActionKind,
}

/// The kind of an action. A command is a list of shell-quoted words.
pub(super) enum ActionKind {
    /// Run a command to completion.
    Run(Vec<String>),
    /// Start a server.
    Start(Vec<String>),
    /// Stop the server, however it is managed.
    Stop,
}

const FLAGS: &str = "If you use --config-file, put the additional settings in that file.";
const SHADOW_FLAGS: &str = "CLIENT_URL is its client URL, such as https://10.0.0.9:2379. FLAGS holds the \
    other members' settings for TLS, --auth-token, --max-learners and the quota. The certificates must be \
    valid for the shadow's machine.";

/// Builds the steps for a cluster.
pub(super) struct StepBuilder<'a> {
    facts: &'a ClusterSurvey,
    etcdctl_flags: &'a [(&'static str, String)],
}

impl<'a> StepBuilder<'a> {
    pub(crate) fn new(
        facts: &'a ClusterSurvey,
        etcdctl_flags: &'a [(&'static str, String)],
    ) -> StepBuilder<'a> {
        StepBuilder { facts, etcdctl_flags }
    }

    /// The step that adds and starts a shadow: an etchd learner that compares its data with the cluster's.
    pub(crate) fn add_shadow(&self) -> MigrationStep {
        let url = "\"$PEER_URL\"";
        let add = self.etcdctl(None, &format!("member add shadow --learner --peer-urls={url}"));
        MigrationStep {
            text: format!(
                "Add a shadow on a separate machine. PEER_URL is its peer URL, such as \
                 https://10.0.0.9:2380. {SHADOW_FLAGS}"
            ),
            actions: vec![add, self.start_shadow_action(None, &[url.to_owned()])],
        }
    }

    /// The step that starts etchd with `--shadow` for a learner that was added but has not run yet.
    pub(crate) fn start_shadow(&self, learner: &SurveyedMember) -> MigrationStep {
        MigrationStep {
            text: format!(
                "If you added this learner as the shadow and have not started it, start it now. \
                {SHADOW_FLAGS}"
            ),
            actions: vec![self.start_shadow_action(Some(learner), &quoted_peer_urls(learner))],
        }
    }

    /// The action that starts the shadow. `learner` is its entry in the member list, if it has been added. `urls` are
    /// its shell-quoted peer URLs.
    fn start_shadow_action(&self, learner: Option<&SurveyedMember>, urls: &[String]) -> StepAction {
        let mut command = words("etchd $FLAGS --shadow --name=shadow --data-dir=shadow.etcd");
        command.extend(
            ["listen-client-urls", "advertise-client-urls"].map(|flag| format!("--{flag}=\"$CLIENT_URL\"")),
        );
        command.extend(
            ["listen-peer-urls", "initial-advertise-peer-urls"]
                .map(|flag| format!("--{flag}={}", urls.join(","))),
        );
        command.extend(self.join_flags(learner, "shadow", urls));
        StepAction { machine: Some("shadow".to_owned()), what: ActionKind::Start(command) }
    }

    /// The step that removes the `--shadow` learner from the cluster.
    pub(crate) fn remove_shadow(&self, shadow: &SurveyedMember) -> MigrationStep {
        MigrationStep {
            text: "Remove the shadow. It then exits automatically.".to_owned(),
            actions: vec![self.etcdctl(None, &format!("member remove {:x}", shadow.listed.id))],
        }
    }

    /// The step that stops a voter's etcd, checks its data, and starts etchd on it.
    pub(crate) fn replace_by_etchd(&self, voter: &SurveyedMember) -> MigrationStep {
        // The server repeats the version check, which the operator has overridden to get here.
        let is_first = !self.facts.voters().any(SurveyedMember::is_etchd) && self.facts.voters().count() > 1;
        let flag = if is_first && releases::etcd_divergence_warning(self.facts).is_some() {
            " --allow-older-etcd"
        } else {
            ""
        };
        let whats = [
            ActionKind::Stop,
            ActionKind::Run(words(&format!("etchd --check $FLAGS{flag}"))),
            ActionKind::Start(words(&format!("etchd $FLAGS{flag}"))),
        ];
        MigrationStep {
            text: format!(
                "Replace {}. FLAGS holds its etcd flags. Run the commands as the same user as etcd. If \
                 the check fails, start etcd again. Otherwise etchd imports the data, and keeps etcd's \
                 files alongside its own.",
                self.name_and_role(voter)
            ),
            actions: actions_on(voter, whats),
        }
    }

    /// The step that stops a voter's etchd, converts its data in place, and starts etcd on it.
    pub(crate) fn roll_back(&self, voter: &SurveyedMember) -> MigrationStep {
        // With authentication, the command needs the patch release.
        let version = self
            .facts
            .cluster_version()
            .filter(|_| !self.facts.has_users || self.facts.voters().count() == 1);
        let explanation = if version.is_none() { " VERSION is the full version of that etcd." } else { "" };
        let version = version.map_or("\"$VERSION\"".to_owned(), |(major, minor)| format!("{major}.{minor}"));
        let convert =
            format!("etchd rollback --to={version} --data-dir=\"$DATA_DIR\" --wal-dir=\"$WAL_DIR\"");
        let outage =
            if self.facts.voters().count() < 3 { " The cluster is unavailable meanwhile." } else { "" };
        MigrationStep {
            text: format!(
                "Roll back {}, to {}.{outage} FLAGS holds the member's original etcd flags. DATA_DIR is its \
                 data directory, and WAL_DIR is its --wal-dir or empty.{explanation}",
                self.name_and_role(voter),
                self.describe_matching_etcd(),
            ),
            actions: actions_on(
                voter,
                [ActionKind::Stop, ActionKind::Run(words(&convert)), ActionKind::Start(words("etcd $FLAGS"))],
            ),
        }
    }

    /// The step that removes a voter, and adds it again as a learner that runs etcd with an empty data directory.
    pub(crate) fn replace_by_etcd(&self, voter: &SurveyedMember) -> MigrationStep {
        let (name, urls) = (quoted(&voter.listed.name), quoted_peer_urls(voter));
        let mut actions = actions_on(voter, [ActionKind::Stop, ActionKind::Run(words(MOVE_DATA_AWAY))]);
        // Stop first, which lets in-flight calls finish, whereas a removal aborts them. With two voters the
        // removal must come first, because it needs both for a quorum.
        let place = usize::from(self.facts.voters().count() > 2);
        actions.insert(place, self.etcdctl(Some(voter), &format!("member remove {:x}", voter.listed.id)));
        let mut add = self.etcdctl_words(Some(voter), "member add --learner");
        add.extend([format!("--peer-urls={}", urls.join(",")), "--".to_owned(), name.clone()]);
        actions.push(StepAction { machine: None, what: ActionKind::Run(add) });
        actions.extend(actions_on(
            voter,
            [ActionKind::Start([words("etcd $FLAGS"), self.join_flags(Some(voter), &name, &urls)].concat())],
        ));
        MigrationStep {
            text: format!(
                "Replace {}, with {}. FLAGS holds the member's original etcd flags, and DATA_DIR is its \
                 data directory. {FLAGS} If the member has a --wal-dir, empty that directory too. If \
                 etcdctl reports an unhealthy cluster, retry that command after five seconds.",
                self.name_and_role(voter),
                self.describe_matching_etcd(),
            ),
            actions,
        }
    }

    /// The step that starts etcd, with an empty data directory, for a learner that was already added.
    pub(crate) fn start_etcd(&self, learner: &SurveyedMember) -> MigrationStep {
        let command =
            [words("etcd $FLAGS"), self.join_flags(Some(learner), "\"$NAME\"", &quoted_peer_urls(learner))]
                .concat();
        MigrationStep {
            text: format!(
                "If you have not done so, start {} with an empty data directory. NAME is the member's \
                 name, and FLAGS holds its original etcd flags. {FLAGS}",
                self.describe_matching_etcd()
            ),
            actions: actions_on(learner, [ActionKind::Start(command)]),
        }
    }

    /// The step that promotes a learner, after a restart if its etcd release needs one.
    pub(crate) fn promote(&self, learner: &SurveyedMember) -> MigrationStep {
        let mut step = MigrationStep {
            text: format!(
                "Promote {} to a voter. If etcdctl reports that it is not in sync, retry the command.",
                learner.name()
            ),
            actions: vec![self.etcdctl(None, &format!("member promote {:x}", learner.listed.id))],
        };
        if releases::needs_restart(learner, self.facts) {
            let restart = self.restart_etcd(learner);
            step.text = format!("{} {}", restart.text, step.text);
            step.actions.splice(..0, restart.actions);
        }
        step
    }

    /// The step that restarts an etcd member whose release rejects users after receiving a snapshot.
    pub(crate) fn restart_etcd(&self, member: &SurveyedMember) -> MigrationStep {
        MigrationStep {
            text: format!(
                "Restart {}, because its etcd release rejects users after receiving a snapshot. FLAGS \
                 holds its flags.",
                member.name()
            ),
            actions: actions_on(member, [ActionKind::Stop, ActionKind::Start(words("etcd $FLAGS"))]),
        }
    }

    /// The step that rolls back the only voter by saving a snapshot and restoring it with etcdutl.
    pub(crate) fn restore_etcd(&self, voter: &SurveyedMember) -> MigrationStep {
        let (name, urls) = (quoted(&voter.listed.name), quoted_peer_urls(voter));
        // The index in the name keeps a failed save from restoring the file of an earlier attempt.
        let file = format!("back-{}.db", voter.status().map_or(0, |status| status.raft_index));
        let mut restore = words(&format!(
            "etcdutl snapshot restore {file} --data-dir=\"$DATA_DIR/restored\" --bump-revision=1000000000 --mark-compacted"
        ));
        restore.push(format!("--name={name}"));
        restore.push(format!(
            "--initial-cluster={}",
            initial_cluster_entries(&name, &urls).collect::<Vec<_>>().join(",")
        ));
        restore.push(format!("--initial-advertise-peer-urls={}", urls.join(",")));
        // Move the old data only after a successful restore, or etcd would start empty.
        restore
            .extend(words(&format!("&& {MOVE_DATA_AWAY} && mv \"$DATA_DIR/restored/member\" \"$DATA_DIR\"")));
        let whats = [
            ActionKind::Run(self.etcdctl_words(None, &format!("snapshot save {file}"))),
            ActionKind::Stop,
            ActionKind::Run(restore),
            ActionKind::Start(words("etcd $FLAGS")),
        ];
        MigrationStep {
            text: format!(
                "Use a snapshot to roll a single member back to {}. To get from 3.7 to etcd 3.6, run \
                 `etcdctl downgrade enable 3.6` first. Stop the clients, because writes after the \
                 snapshot will be lost. FLAGS holds the member's original etcd flags, and DATA_DIR is its \
                 data directory. If it has a --wal-dir, empty that directory and pass it to etcdutl too. \
                 Use etcdutl from the latest etcd release, because early 3.5 releases lack these flags.",
                self.describe_matching_etcd()
            ),
            actions: actions_on(voter, whats),
        }
    }

    /// A phrase such as "node1, which is the leader".
    fn name_and_role(&self, voter: &SurveyedMember) -> String {
        format!(
            "{}, which is {}",
            voter.name(),
            if self.facts.is_leader(voter) { "the leader" } else { "a follower" }
        )
    }

    /// A phrase that names the etcd release to roll back to, which must match the cluster version.
    fn describe_matching_etcd(&self) -> String {
        let of_version = |(major, minor)| format!("etcd {major}.{minor} (the cluster version)");
        self.facts
            .cluster_version()
            .map_or("an etcd release that matches the cluster version".to_owned(), of_version)
    }

    /// The flags for joining the cluster under `name`. `former` is the member's existing entry in the member list,
    /// if any.
    fn join_flags(&self, former: Option<&SurveyedMember>, name: &str, urls: &[String]) -> Vec<String> {
        let others = self
            .facts
            .members
            .iter()
            .filter(|member| former.is_none_or(|it| it.listed.id != member.listed.id));
        let mut all: Vec<String> = Vec::new();
        others.for_each(|member| {
            all.extend(initial_cluster_entries(&quoted(&member.listed.name), &quoted_peer_urls(member)))
        });
        all.extend(initial_cluster_entries(name, urls));
        vec!["--initial-cluster-state=existing".to_owned(), format!("--initial-cluster={}", all.join(","))]
    }

    /// An action that runs etcdctl on this machine. It never connects to `leaving`, a voter that is being removed.
    fn etcdctl(&self, leaving: Option<&SurveyedMember>, command: &str) -> StepAction {
        StepAction { machine: None, what: ActionKind::Run(self.etcdctl_words(leaving, command)) }
    }

    /// The words of an etcdctl command addressed to the leader, because a follower would forward a promotion without
    /// the client's certificate. If the leader is `leaving`, another voter is used, or an empty endpoint if none
    /// responded. The endpoint goes in the environment, because etcdctl rejects a flag whose variable is also set.
    fn etcdctl_words(&self, leaving: Option<&SurveyedMember>, command: &str) -> Vec<String> {
        let staying =
            self.facts.voters().filter(|voter| leaving.is_none_or(|it| it.listed.id != voter.listed.id));
        let responding = staying.filter_map(|voter| {
            Some((!self.facts.is_leader(voter), &voter.response.as_ref().ok()?.endpoint))
        });
        // `false` sorts first, so the leader wins.
        let endpoint = responding.min().map_or("", |(_, endpoint)| endpoint);
        let mut all = vec![format!("ETCDCTL_ENDPOINTS={}", quoted(endpoint)), "etcdctl".to_owned()];
        all.extend(self.etcdctl_flags.iter().map(|(flag, value)| format!("--{flag}={}", quoted(value))));
        all.extend(words(command));
        all
    }
}

/// Only `member` is moved, because the data directory may be a mount point.
const MOVE_DATA_AWAY: &str = "mv -T --backup=numbered \"$DATA_DIR/member\" \"$DATA_DIR/member.old\"";

/// Turns `whats` into actions on the member's machine. A member that has never run is named by its peer URLs.
fn actions_on(member: &SurveyedMember, whats: impl IntoIterator<Item = ActionKind>) -> Vec<StepAction> {
    let name = || if member.has_run() { member.name() } else { visible(member.listed.peer_urls.join(",")) };
    whats.into_iter().map(|what| StepAction { machine: Some(name()), what }).collect()
}

/// Splits a command at spaces. It must contain no external input.
fn words(command: &str) -> Vec<String> {
    command.split(' ').map(str::to_owned).collect()
}

fn quoted_peer_urls(member: &SurveyedMember) -> Vec<String> {
    member.listed.peer_urls.iter().map(|url| quoted(url)).collect()
}

/// One `name=url` entry of `--initial-cluster` for each peer URL.
fn initial_cluster_entries<'a>(name: &'a str, urls: &'a [String]) -> impl Iterator<Item = String> + 'a {
    urls.iter().map(move |url| format!("{name}={url}"))
}
