//! The keys that a scenario leaves in a store: where it must not write them, and how they are removed.

use crate::control::ControlConnection;
use crate::load::keys::DIGITS_MIN;
use crate::report::escape::printable;
use crate::run::RunTarget;
use crate::scenario::Scenario;

/// The bundled scenarios write only under this prefix.
pub const OWN_PREFIX: &str = "/etchd-bench/";
/// Kubernetes stores its objects under this prefix. A single foreign value there breaks listing that kind of
/// object.
const KUBERNETES: &str = "/registry/";
/// The option that lets a scenario write there anyway.
pub const ALLOWANCE: &str = "allow-foreign-keys";

/// The prefixes under which a scenario puts keys.
fn written_prefixes(scenario: &Scenario) -> impl Iterator<Item = &str> {
    let Scenario { put, txn, update, lease, lock, churn, keys, .. } = scenario;
    let names: Vec<&String> = (put.iter().map(|load| &load.keys))
        .chain(txn.iter().filter(|load| load.puts > 0).map(|load| &load.keys))
        .chain(update.iter().map(|load| &load.keys))
        .chain(lease.iter().map(|load| &load.keys))
        .chain(lock.iter().map(|load| &load.keys))
        .chain(churn.iter().map(|load| &load.keys))
        .collect();
    keys.iter().filter(move |(name, keys)| keys.fill || names.contains(name)).map(|(_, keys)| &*keys.prefix)
}

/// True if a scenario could have written this key, so that leftovers of earlier runs do not count as foreign. Such
/// a key ends in a number, which in a lock's key is followed by a slash and a lease ID.
fn is_scenario_key(key: &[u8]) -> bool {
    let is_numbered =
        |key: &[u8]| key.last_chunk::<DIGITS_MIN>().is_some_and(|end| end.iter().all(u8::is_ascii_digit));
    let is_of_a_lock =
        |slash: usize| is_numbered(&key[..slash]) && key[slash + 1..].iter().all(u8::is_ascii_hexdigit);
    is_numbered(key) || key.iter().rposition(|byte| *byte == b'/').is_some_and(is_of_a_lock)
}

/// Checks that a scenario would not write among a Kubernetes cluster's objects.
///
/// # Errors
/// Fails if a foreign key exists, naming it and the remedy, or if the server can't be queried.
pub fn check(scenario: &Scenario, target: &RunTarget) -> Result<(), String> {
    let risky: Vec<&str> =
        written_prefixes(scenario).filter(|prefix| prefix.starts_with(KUBERNETES)).collect();
    let (Some(first), Some(endpoint)) = (risky.first(), target.endpoints.first()) else { return Ok(()) };
    let mut control = ControlConnection::open(endpoint, &target.access)?;
    // The user may be allowed to read only the scenario's keys.
    for prefix in [KUBERNETES].iter().chain(&risky) {
        if let Some(key) = control.find_key(prefix, |key| !is_scenario_key(key))? {
            return Err(format!(
                "the scenario writes under {}, and {} holds foreign keys under {KUBERNETES}, such as \
                 {}. A Kubernetes cluster that uses them would no longer be able to list its objects. \
                 Choose a `prefix` under {OWN_PREFIX}, or pass --{ALLOWANCE}",
                printable(first),
                endpoint.authority,
                key.escape_ascii(),
            ));
        }
    }
    Ok(())
}

/// Removes a scenario's compactions if the store holds keys that the tool did not write, whose history they would
/// destroy. Returns a warning in that case.
///
/// # Errors
/// The server can't be queried.
pub fn drop_compactions_if_foreign_keys(
    scenario: &mut Scenario,
    target: &RunTarget,
) -> Result<Option<String>, String> {
    if scenario.compact.is_empty() {
        return Ok(None);
    }
    let Some(endpoint) = target.endpoints.first() else {
        return Ok(None);
    };
    let is_foreign = |key: &[u8]| {
        let is_own = |prefix: &str| key.starts_with(prefix.as_bytes());
        !is_own(OWN_PREFIX) && !scenario.keys.values().any(|keys| is_own(&keys.prefix))
    };
    let Some(key) = ControlConnection::open(endpoint, &target.access)?.find_key("", is_foreign)? else {
        return Ok(None);
    };
    scenario.compact.clear();
    Ok(Some(format!(
        "skipping compactions, because {} holds foreign keys, such as {}. Pass --{ALLOWANCE} to \
         compact their history too",
        endpoint.authority,
        key.escape_ascii()
    )))
}

/// Instructions for removing the keys under [`OWN_PREFIX`], if the scenario writes any.
pub fn removal_instructions(scenario: &Scenario) -> Option<String> {
    let has_own = written_prefixes(scenario).any(|prefix| prefix.starts_with(OWN_PREFIX));
    has_own.then(|| {
        format!("The scenario's keys remain in the store. To remove them: etcdctl del --prefix {OWN_PREFIX}")
    })
}

#[cfg(test)]
mod tests {
    use etchd_protocol::wire::protobuf::put_bytes_field;

    use super::*;
    use crate::control::ClientCredentials;
    use crate::load::kinds::path;
    use crate::stub::{StubServer, listen};

    fn scenario(prefix: &str, rest: &str) -> Scenario {
        Scenario::parse(&format!("duration = '1s'\n[keys.a]\nprefix = '{prefix}'\ncount = 3\n{rest}"))
            .expect("it is right")
    }

    #[test]
    fn writing_among_the_objects_of_kubernetes_is_rejected() {
        const PUTS: &str = "fill = false\n[[put]]\nkeys = 'a'\nrate = 1\n";
        const GETS: &str = "[[get]]\nkeys = 'a'\nrate = 1\n";
        let server = listen(StubServer::new(0, &[], None));
        let endpoints = vec![server.endpoint.parse().expect("an address")];
        let target = RunTarget { endpoints, access: ClientCredentials::default(), threads: 1 };
        let mut control = ControlConnection::open(&target.endpoints[0], &target.access).expect("it connects");
        let mut put = |key: &str| {
            let mut request = Vec::new();
            put_bytes_field(&mut request, 1, key.as_bytes());
            control.call(path::PUT, &request).expect("the stub takes it");
        };
        // Earlier runs left more than a page of keys.
        (0..2_100).for_each(|number| put(&format!("/registry/minions/node-{number:08}")));
        put("/registry/locks/00000001/694d7f");
        put("/elsewhere/foreign");
        let pods = scenario("/registry/pods/default/pod-", PUTS);
        assert_eq!(check(&pods, &target), Ok(()));

        put("/registry/namespaces/\x1b[2Jdefault");
        let why = check(&pods, &target).expect_err("a Kubernetes is there");
        assert!(
            why.contains(r"/registry/namespaces/\x1b[2Jdefault") && why.ends_with("--allow-foreign-keys"),
            "{why}"
        );
        assert!(check(&scenario("/registry/pods/", GETS), &target).is_err(), "filling writes, too");
        assert_eq!(check(&scenario("/registry/pods/", &format!("fill = false\n{GETS}")), &target), Ok(()));
        assert_eq!(check(&scenario("/elsewhere/", PUTS), &target), Ok(()));
        assert_eq!(
            removal_instructions(&pods),
            None,
            "nobody is told to delete under a prefix that others may use"
        );
    }

    #[test]
    fn ready_made_scenarios_keep_to_the_own_prefix() {
        for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios")).expect("it is there")
        {
            let text = std::fs::read_to_string(file.expect("it can be read").path()).expect("it is text");
            let scenario = Scenario::parse(&text).expect("it is right");
            assert!(
                scenario.keys.values().all(|keys| keys.prefix.starts_with(OWN_PREFIX)),
                "{}",
                scenario.name
            );
            assert!(
                removal_instructions(&scenario)
                    .is_some_and(|text| text.ends_with("del --prefix /etchd-bench/"))
            );
        }
    }
}
