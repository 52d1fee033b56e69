//! Diagnoses why a file does not contain the expected certificate or key in PEM format.
//!
//! Libraries only report that a file contains no certificate or key. Operators need to know the cause. Most
//! of these files were exported in the wrong format, or were confused with another file.

use std::fmt;

/// The expected content of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// One or more certificates.
    Certificate,
    /// A private key without a passphrase.
    PrivateKey,
    /// A public key, or a certificate that contains it.
    PublicKey,
}

/// What a file contains instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the texts below say what they are")]
pub enum Mistake {
    Empty,
    Utf16,
    ByteOrderMark,
    Indented,
    CertificateInDer,
    KeyInDer,
    Pkcs12,
    Pkcs7,
    JavaKeyStore,
    OpenSsh,
    Passphrase,
    PrivateKey,
    PublicKey,
    Certificate,
    Request,
    Trusted,
    OtherPem,
    Corrupt,
    NoPem,
}

impl fmt::Display for Mistake {
    /// Writes the cause, and what to do about it if that is not obvious.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Mistake::Empty => "the file is empty",
            Mistake::Utf16 => "the file is UTF-16 text: save it as ASCII",
            Mistake::ByteOrderMark => "the file begins with a byte order mark: save it as ASCII, without one",
            Mistake::Indented => "the lines of the file are indented: remove the leading whitespace",
            Mistake::CertificateInDer => {
                "the file is a certificate in DER format, not PEM: convert it with openssl x509 -inform der -in FILE -out NEW"
            }
            Mistake::KeyInDer => {
                "the file is a key in DER format, not PEM: convert it with openssl pkey -inform der -in FILE -out NEW"
            }
            Mistake::Pkcs12 => {
                "the file is a PKCS#12 bundle: extract the certificate and key with openssl pkcs12 -nodes -in FILE -out NEW"
            }
            Mistake::Pkcs7 => {
                "the file is a PKCS#7 bundle: extract the certificates with openssl pkcs7 -print_certs -in FILE -out NEW"
            }
            Mistake::JavaKeyStore => "the file is a Java keystore: export the certificate and key as PEM",
            Mistake::OpenSsh => "the file is an SSH key: generate a TLS key, or convert it with ssh-keygen -p -m PEM -f FILE",
            Mistake::Passphrase => {
                "the private key is encrypted with a passphrase, which the server cannot prompt for: decrypt it with \
                 openssl pkey -in FILE -out NEW"
            }
            Mistake::PrivateKey => "the file is a private key",
            Mistake::PublicKey => "the file is a public key",
            Mistake::Certificate => "the file is a certificate",
            Mistake::Request => {
                "the file is a certificate signing request (CSR): use the certificate that the CA issued for it"
            }
            Mistake::Trusted => {
                "the file is in OpenSSL's trusted certificate format: convert it with openssl x509 -in FILE -out NEW"
            }
            Mistake::OtherPem => "the file contains a different type of PEM block",
            Mistake::Corrupt => "the file is corrupt or truncated",
            Mistake::NoPem => "the file has no line that begins with -----BEGIN",
        })
    }
}

impl Mistake {
    /// Diagnoses a file. Returns `None` if the labels are the expected ones, so that any parse error is due to a
    /// corrupt block.
    pub fn find(contents: &[u8], wanted: Wanted) -> Option<Mistake> {
        let labels = labels(contents);
        if labels.is_empty() {
            return Some(of_other_form(contents));
        }
        let has = |label: &str| labels.iter().any(|known| known == label);
        let is_private = |label: &String| label.ends_with("PRIVATE KEY");
        let is_found = match wanted {
            Wanted::Certificate => has("CERTIFICATE"),
            Wanted::PrivateKey => labels.iter().any(is_private),
            Wanted::PublicKey => {
                labels.iter().any(|label| label.ends_with("PUBLIC KEY")) || has("CERTIFICATE")
            }
        };
        if is_found {
            let is_encrypted = has("ENCRYPTED PRIVATE KEY") || contains(contents, b"Proc-Type: 4,ENCRYPTED");
            return match wanted {
                Wanted::PrivateKey if has("OPENSSH PRIVATE KEY") => Some(Mistake::OpenSsh),
                Wanted::PrivateKey if is_encrypted => Some(Mistake::Passphrase),
                _ if is_indented(contents) => Some(Mistake::Indented),
                _ => contents.starts_with(BYTE_ORDER_MARK).then_some(Mistake::ByteOrderMark),
            };
        }
        Some(match &labels[0][..] {
            label if label.ends_with("PRIVATE KEY") => Mistake::PrivateKey,
            label if label.ends_with("PUBLIC KEY") => Mistake::PublicKey,
            label if label.ends_with("CERTIFICATE REQUEST") => Mistake::Request,
            "CERTIFICATE" => Mistake::Certificate,
            "TRUSTED CERTIFICATE" => Mistake::Trusted,
            "PKCS7" | "CMS" => Mistake::Pkcs7,
            _ => Mistake::OtherPem,
        })
    }
}

/// The labels of all blocks in a PEM file, including incomplete ones.
pub fn labels(contents: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(contents);
    let label =
        |after: &str| Some(after.split_once("-----")?.0.to_owned()).filter(|label| !label.contains('\n'));
    text.split("-----BEGIN ").skip(1).filter_map(label).collect()
}

/// True if all blocks are indented, as in a YAML file.
fn is_indented(contents: &[u8]) -> bool {
    let lines = || contents.split(|byte| *byte == b'\n');
    let begins_block = |line: &[u8]| line.starts_with(b"-----BEGIN ");
    !lines().any(begins_block) && lines().map(<[u8]>::trim_ascii_start).any(begins_block)
}

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

fn contains(contents: &[u8], part: &[u8]) -> bool {
    contents.windows(part.len()).any(|window| window == part)
}

/// Recognizes a file without PEM blocks by its first bytes.
fn of_other_form(contents: &[u8]) -> Mistake {
    // DER begins with a SEQUENCE. Its length is one byte, or a count byte followed by that many bytes.
    let der = contents.strip_prefix(b"\x30").and_then(|rest| {
        let length_bytes = match rest.first()? {
            count @ 0x80..=0x84 => 1 + usize::from(count & 0x7f),
            0x85.. => return None,
            _ => 1,
        };
        rest.get(length_bytes..)
    });
    match (contents, der) {
        ([], _) => Mistake::Empty,
        ([0xff, 0xfe, ..] | [0xfe, 0xff, ..], _) => Mistake::Utf16,
        ([0xfe, 0xed, 0xfe, 0xed, ..], _) => Mistake::JavaKeyStore,
        (_, Some([0x02, 0x01, 0x03, ..])) => Mistake::Pkcs12,
        // A private key begins with a version. A public or encrypted key begins with the identifier of its
        // algorithm.
        (_, Some([0x02, 0x01, ..] | [0x30, 0..0x80, 0x06, ..])) => Mistake::KeyInDer,
        (_, Some([0x30, ..])) => Mistake::CertificateInDer,
        (_, Some([0x06, ..])) => Mistake::Pkcs7,
        _ if contents.starts_with(b"ssh-") || contents.starts_with(b"ecdsa-sha2-") => Mistake::OpenSsh,
        _ => Mistake::NoPem,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(label: &str) -> Vec<u8> {
        format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n").into_bytes()
    }

    #[test]
    fn labels_identify_a_file() {
        use Wanted::{Certificate, PrivateKey, PublicKey};
        for (label, wanted, expected) in [
            ("CERTIFICATE", Certificate, None),
            ("CERTIFICATE", PublicKey, None),
            ("CERTIFICATE", PrivateKey, Some(Mistake::Certificate)),
            ("PRIVATE KEY", PrivateKey, None),
            ("RSA PRIVATE KEY", PrivateKey, None),
            ("EC PRIVATE KEY", Certificate, Some(Mistake::PrivateKey)),
            ("ENCRYPTED PRIVATE KEY", PrivateKey, Some(Mistake::Passphrase)),
            ("ENCRYPTED PRIVATE KEY", PublicKey, Some(Mistake::PrivateKey)),
            ("OPENSSH PRIVATE KEY", PrivateKey, Some(Mistake::OpenSsh)),
            ("PUBLIC KEY", PrivateKey, Some(Mistake::PublicKey)),
            ("CERTIFICATE REQUEST", Certificate, Some(Mistake::Request)),
            ("NEW CERTIFICATE REQUEST", PrivateKey, Some(Mistake::Request)),
            ("TRUSTED CERTIFICATE", Certificate, Some(Mistake::Trusted)),
            ("PKCS7", Certificate, Some(Mistake::Pkcs7)),
            ("DH PARAMETERS", PrivateKey, Some(Mistake::OtherPem)),
        ] {
            assert_eq!(Mistake::find(&block(label), wanted), expected, "{label} as {wanted:?}");
        }
        let old =
            b"-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\nAAAA\n";
        assert_eq!(Mistake::find(old, PrivateKey), Some(Mistake::Passphrase));
        let marked = [BYTE_ORDER_MARK, &block("PRIVATE KEY")].concat();
        assert_eq!(Mistake::find(&marked, PrivateKey), Some(Mistake::ByteOrderMark));
        // For some curves, openssl writes their parameters before the key.
        let both = [block("EC PARAMETERS"), block("EC PRIVATE KEY")].concat();
        assert_eq!(Mistake::find(&both, PrivateKey), None);
        assert_eq!(labels(&both), ["EC PARAMETERS", "EC PRIVATE KEY"]);
    }

    #[test]
    fn first_bytes_identify_a_file() {
        for (contents, expected) in [
            (&b""[..], Mistake::Empty),
            (b"\xff\xfe-\0-\0", Mistake::Utf16),
            (b"\xfe\xed\xfe\xed\0\0\0\x02", Mistake::JavaKeyStore),
            (b"\x30\x82\x09\x5f\x02\x01\x03\x30", Mistake::Pkcs12),
            (b"\x30\x82\x04\xbd\x02\x01\x00\x30", Mistake::KeyInDer),
            (b"\x30\x77\x02\x01\x01\x04\x20", Mistake::KeyInDer),
            (b"\x30\x59\x30\x13\x06\x07", Mistake::KeyInDer),
            (b"\x30\x82\x03\x0b\x30\x82\x06\xf3", Mistake::CertificateInDer),
            (b"\x30\x80\x06\x09", Mistake::Pkcs7),
            (b"ssh-rsa AAAA", Mistake::OpenSsh),
            (b"\x30", Mistake::NoPem),
            (b"hello", Mistake::NoPem),
        ] {
            assert_eq!(Mistake::find(contents, Wanted::PrivateKey), Some(expected), "{contents:?}");
        }
    }
}
