//! Key selection for `log` and `undo`.

use std::os::unix::ffi::OsStrExt;

use crate::kubernetes::{KubernetesResource, is_name_byte};
use etchd_stdx::text::visible;
use etchd_tool::command_line::CommandLine;

/// Prefixes or namespaces, minus the excluded prefixes.
pub(crate) struct KeySelection {
    pub prefixes: Vec<Vec<u8>>,
    /// Validated names. Empty if `prefixes` is not.
    pub namespaces: Vec<String>,
    pub excluded: Vec<Vec<u8>>,
    /// The prefix of Kubernetes' keys, with a slash at each end.
    pub root: String,
}

impl KeySelection {
    /// Reads `--prefix`, `--namespace`, `--etcd-prefix` and `--exclude`. Without them all keys are selected.
    ///
    /// # Errors
    /// A namespace name is invalid, or the flags conflict.
    pub(crate) fn of(line: &CommandLine) -> Result<KeySelection, String> {
        let all = |flag| line.values(flag).map(|value| value.as_bytes().to_vec()).collect::<Vec<_>>();
        let namespaces = line.values("namespace").map(|name| {
            let valid = name.to_str().filter(|name| !name.is_empty() && name.bytes().all(is_name_byte));
            valid
                .map(str::to_owned)
                .ok_or_else(|| format!("--namespace: {name:?} is not a valid namespace name"))
        });
        let root = line.text("etcd-prefix")?;
        // Like kube-apiserver, add missing slashes and drop double ones.
        let directories = root.unwrap_or("registry").split('/').filter(|directory| !directory.is_empty());
        let selection = KeySelection {
            prefixes: all("prefix"),
            namespaces: namespaces.collect::<Result<_, _>>()?,
            excluded: all("exclude"),
            root: directories.fold("/".to_owned(), |path, directory| path + directory + "/"),
        };
        match (selection.namespaces.is_empty(), selection.prefixes.is_empty()) {
            // Some would expect the prefix to narrow the namespace, and others to add to it.
            (false, false) => {
                Err("use either --namespace or --prefix, not both; use --exclude to narrow the selection"
                    .to_owned())
            }
            (true, _) if root.is_some() => Err("--etcd-prefix needs --namespace".to_owned()),
            _ => Ok(selection),
        }
    }

    /// True if the key is selected.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        let begins = |prefixes: &[Vec<u8>]| prefixes.iter().any(|prefix| key.starts_with(prefix));
        let is_named = match &self.namespaces[..] {
            [] => self.prefixes.is_empty() || begins(&self.prefixes),
            names => self.resource(key).is_some_and(|it| names.iter().any(|name| it.belongs_to(name))),
        };
        is_named && !begins(&self.excluded)
    }

    /// Formats a key safely for a terminal. If namespaces are selected, shows its object's kind and name instead.
    pub(crate) fn display_name(&self, key: &[u8]) -> String {
        match self.resource(key) {
            Some(KubernetesResource { kind, namespace: Some(namespace), name }) => {
                visible(format!("{kind} {namespace}/{name}"))
            }
            Some(KubernetesResource { kind, name, .. }) => visible(format!("{kind} {name}")),
            None => visible(key),
        }
    }

    /// The Kubernetes object stored under a key, whether or not that key is selected. `None` unless the selection
    /// uses namespaces.
    pub(crate) fn resource<'a>(&self, key: &'a [u8]) -> Option<KubernetesResource<'a>> {
        if self.namespaces.is_empty() {
            return None;
        }
        key.strip_prefix(self.root.as_bytes()).and_then(KubernetesResource::of)
    }
}
