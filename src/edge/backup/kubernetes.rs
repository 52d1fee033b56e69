//! Identifies the Kubernetes object stored under a key. Values may be encrypted, so only the key is used.
//!
//! | below the `--etcd-prefix` of kube-apiserver | for |
//! |---|---|
//! | `KIND/[NAMESPACE/]NAME` | most built-in kinds |
//! | `services/specs/NAMESPACE/NAME`, `services/endpoints/NAMESPACE/NAME` | services and their endpoints |
//! | `GROUP/KIND/[NAMESPACE/]NAME` | custom resources, their definitions, and API services |
//!
//! Names contain no slash. These groups always contain a dot, and kinds never do.

/// A Kubernetes object. Its fields are untrusted text.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KubernetesResource<'a> {
    /// The plural that kubectl takes, such as `pods` or `widgets.example.com`.
    pub kind: String,
    /// `None` for a cluster-scoped object.
    pub namespace: Option<&'a str>,
    pub name: &'a str,
}

impl KubernetesResource<'_> {
    /// Parses the part of a key after kube-apiserver's prefix and its slash. Returns `None` if it is not an
    /// object's key.
    pub(crate) fn of(path: &[u8]) -> Option<KubernetesResource<'_>> {
        let parts: Vec<&str> = str::from_utf8(path).ok()?.split('/').collect();
        let (kind, rest) = match &parts[..] {
            ["services", "specs", rest @ ..] => ("services".to_owned(), rest),
            ["services", "endpoints", rest @ ..] => ("endpoints".to_owned(), rest),
            ["controllers", rest @ ..] => ("replicationcontrollers".to_owned(), rest),
            ["ingress", rest @ ..] => ("ingresses".to_owned(), rest),
            ["minions", rest @ ..] => ("nodes".to_owned(), rest),
            [group, kind, rest @ ..] if group.contains('.') => (format!("{kind}.{group}"), rest),
            [kind, rest @ ..] => ((*kind).to_owned(), rest),
            [] => return None,
        };
        match *rest {
            [name] => Some(KubernetesResource { kind, namespace: None, name }),
            [namespace, name] => Some(KubernetesResource { kind, namespace: Some(namespace), name }),
            _ => None,
        }
    }

    /// True for a Namespace object.
    pub(crate) fn is_namespace(&self) -> bool {
        self.kind == "namespaces" && self.namespace.is_none()
    }

    /// True for the namespace itself, and for the objects in it.
    pub(crate) fn belongs_to(&self, namespace: &str) -> bool {
        self.namespace == Some(namespace) || self.is_namespace() && self.name == namespace
    }
}

/// True for the bytes allowed in a namespace name.
pub(crate) fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-'
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_stdx::prng::Prng;

    #[test]
    fn an_object_is_only_of_its_own_namespace_whatever_its_parts_are_called() {
        let words = ["shop", "shop-2", "specs", "endpoints", "services", "pods", "namespaces"];
        let mut prng = Prng::new(1);
        for _ in 0..5_000 {
            let [kind, namespace, name, requested] = [(); 4].map(|()| words[prng.below(7) as usize]);
            for (path, owner) in [
                (format!("pods/{namespace}/{name}"), Some(namespace)),
                (format!("services/specs/{namespace}/{name}"), Some(namespace)),
                (format!("services/endpoints/{namespace}/{name}"), Some(namespace)),
                (format!("example.com/{kind}/{namespace}/{name}"), Some(namespace)),
                (format!("namespaces/{name}"), Some(name)),
                (format!("example.com/{kind}/{name}"), None),
                (format!("clusterroles/{name}"), None),
                (format!("tenant/{kind}/{namespace}/{name}"), None),
            ] {
                let is_of =
                    KubernetesResource::of(path.as_bytes()).is_some_and(|it| it.belongs_to(requested));
                assert_eq!(is_of, owner == Some(requested), "{path} and {requested}");
            }
        }
        assert_eq!(
            [&b""[..], b"health", b"a.b/c", b"pods/\xff/a"].map(KubernetesResource::of),
            [const { None }; 4]
        );
    }
}
