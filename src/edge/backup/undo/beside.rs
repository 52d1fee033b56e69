//! Lists cluster-scoped objects that may be related to a namespace. This is a heuristic, so it never decides what
//! is written.

use std::collections::BTreeSet;

use super::live::{KeyComparison, LiveCluster, NOW, cluster_read_error};
use super::note;
use super::past::BackedUpState;
use crate::commands::CommandFailure;
use crate::kubernetes::{KubernetesResource, is_name_byte};
use crate::selection::KeySelection;
use etchd_backup_core::changes::KeyValue;

const ENCRYPTED: &str = "it is encrypted, and may refer to the namespace";

/// Formats the lines of an undo plan that list cluster-scoped objects possibly related to the selected namespaces,
/// followed by advice. Empty if no namespace is selected. Fails if the cluster can't be read.
pub(super) fn lines(
    live: &mut LiveCluster<'_>,
    past: &BackedUpState,
    selection: &KeySelection,
) -> Result<String, CommandFailure> {
    if selection.namespaces.is_empty() {
        return Ok(String::new());
    }
    let objects = || past.start.pairs.iter().filter_map(|pair| Some((pair, selection.resource(&pair.key)?)));
    let selected = || objects().filter(|(pair, _)| selection.has(&pair.key));
    let kinds: BTreeSet<String> = selected().map(|(_, object)| object.kind).collect();
    // Keys with a lease are kube-apiserver's records about itself.
    let (pairs, ties): (Vec<&KeyValue>, Vec<&str>) = objects()
        .filter(|(pair, object)| object.namespace.is_none() && !object.is_namespace() && pair.lease == 0)
        .filter_map(|(pair, object)| {
            Some((pair, relation_to_namespaces(&object, &pair.value, &selection.namespaces, &kinds)?))
        })
        .unzip();
    let mut text = String::new();
    for ((pair, tie), outcome) in
        pairs.iter().zip(ties).zip(live.compare_keys(&pairs, NOW).map_err(cluster_read_error)?)
    {
        let outcome = match outcome {
            // Skip these, because every object of a cluster may be encrypted.
            KeyComparison::Same if tie == ENCRYPTED => continue,
            KeyComparison::Same => "unchanged",
            KeyComparison::Missing => "deleted",
            KeyComparison::Changed(_) => "changed",
        };
        text += &format!("outside    {} ({outcome}; {tie})\n", selection.display_name(&pair.key));
    }
    text += &note(
        "objects outside the namespace are left alone, such as persistent volumes, cluster role bindings, \
         webhooks and custom resource definitions",
    );
    for (_, object) in
        selected().filter(|(pair, it)| it.is_namespace() && mentions(&pair.value, "Terminating"))
    {
        text += &note(&format!(
            "the deletion of {} had already begun at this revision, and Kubernetes would finish it. \
             Choose an earlier revision",
            object.name
        ));
    }
    Ok(text)
}

/// A phrase that says why a cluster-scoped object may be related to one of the `namespaces`, or `None` if it seems
/// unrelated. `kinds` are the kinds of the objects in those namespaces.
fn relation_to_namespaces(
    object: &KubernetesResource<'_>,
    value: &[u8],
    namespaces: &[String],
    kinds: &BTreeSet<String>,
) -> Option<&'static str> {
    let words = format!("-{}-", object.name.replace([':', '.'], "-"));
    if object.kind == "customresourcedefinitions.apiextensions.k8s.io" {
        // CRD schemas contain prose, which would match many namespace names.
        kinds.contains(object.name).then_some("it defines a kind used in the namespace")
    } else if namespaces.iter().any(|name| words.contains(&format!("-{name}-"))) {
        Some("its name contains the namespace name")
    } else if value.starts_with(b"k8s:enc:") {
        Some(ENCRYPTED)
    } else {
        namespaces.iter().any(|name| mentions(value, name)).then_some("it mentions the namespace")
    }
}

/// True if a value contains `word` as a whole word, or preceded by its protobuf length.
fn mentions(value: &[u8], word: &str) -> bool {
    value.windows(word.len() + 2).any(|window| {
        matches!(window, [before, middle @ .., after] if middle == word.as_bytes()
            && (usize::from(*before) == word.len() || !is_name_byte(*before) && !is_name_byte(*after)))
    })
}
