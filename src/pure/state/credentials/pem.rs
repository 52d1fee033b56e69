//! Reads PEM files as Go does, and diagnoses why one does not contain the expected certificate or key.
//!
//! Every certificate, key and CRL is read here. The `pem` and `rustls-pki-types` crates differ from Go in both
//! directions: they reject a file for one truncated block or a tab, and the first also trusts an indented block.
//!
//! Libraries only report that a file contains no certificate or key. Operators need to know the cause. Most
//! of these files were exported in the wrong format, or were confused with another file.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, PAD};

const BEGIN: &[u8] = b"-----BEGIN ";
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

/// An intact block of a PEM file.
#[derive(Debug, PartialEq, Eq)]
pub struct PemBlock {
    /// The text after `-----BEGIN`, such as `CERTIFICATE`.
    pub label: String,
    /// True if lines such as `Proc-Type: 4,ENCRYPTED` precede the data.
    pub has_headers: bool,
    /// The decoded data.
    pub der: Vec<u8>,
}

/// The intact blocks of a file. Everything else is skipped: comments, and blocks that are truncated, indented or not
/// in base64.
pub fn blocks(contents: &[u8]) -> Vec<PemBlock> {
    let mut blocks = Vec::new();
    let mut open: Option<(&[u8], Vec<&[u8]>)> = None;

    for line in contents.split_inclusive(|byte| *byte == b'\n').map(without_line_end) {
        if let Some(end) = line.strip_prefix(b"-----END ") {
            let closed = open.take().filter(|(label, _)| end.strip_suffix(b"-----") == Some(label));
            blocks.extend(closed.and_then(|(label, lines)| decode(label, &lines)));
        } else if contains(line, BEGIN) {
            let label = line.strip_prefix(BEGIN).and_then(|rest| rest.strip_suffix(b"-----"));
            open = label.filter(|label| !contains(label, BEGIN)).map(|label| (label, Vec::new()));
        } else if let Some((_, lines)) = &mut open {
            lines.push(line);
        }
    }
    blocks
}

/// A line without its newline, and without the spaces and tabs before that.
fn without_line_end(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\r\n").or_else(|| line.strip_suffix(b"\n")).unwrap_or(line);
    &line[..line.iter().rposition(|byte| !b" \t".contains(byte)).map_or(0, |last| last + 1)]
}

/// Decodes the lines between a block's markers.
fn decode(label: &[u8], lines: &[&[u8]]) -> Option<PemBlock> {
    let headers = lines.iter().take_while(|line| line.contains(&b':')).count();
    let mut text = lines[headers..].concat();
    text.retain(|byte| !b" \t\r".contains(byte));

    let label = String::from_utf8_lossy(label).into_owned();
    Some(PemBlock { label, has_headers: headers > 0, der: BASE64.decode(text).ok()? })
}

/// The expected content of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedPem {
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
pub enum PemMismatch {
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

impl fmt::Display for PemMismatch {
    /// Writes the cause, and what to do about it if that is not obvious.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PemMismatch::Empty => "the file is empty",
            PemMismatch::Utf16 => "the file is UTF-16 text: save it as ASCII",
            PemMismatch::ByteOrderMark => "the file begins with a byte order mark: save it as ASCII, without one",
            PemMismatch::Indented => "the lines of the file are indented: remove the leading whitespace",
            PemMismatch::CertificateInDer => {
                "the file is a certificate in DER format, not PEM: convert it with openssl x509 -inform der -in FILE -out NEW"
            }
            PemMismatch::KeyInDer => {
                "the file is a key in DER format, not PEM: convert it with openssl pkey -inform der -in FILE -out NEW"
            }
            PemMismatch::Pkcs12 => {
                "the file is a PKCS#12 bundle: extract the certificate and key with openssl pkcs12 -nodes -in FILE -out NEW"
            }
            PemMismatch::Pkcs7 => {
                "the file is a PKCS#7 bundle: extract the certificates with openssl pkcs7 -print_certs -in FILE -out NEW"
            }
            PemMismatch::JavaKeyStore => "the file is a Java keystore: export the certificate and key as PEM",
            PemMismatch::OpenSsh => "the file is an SSH key: generate a TLS key, or convert it with ssh-keygen -p -m PEM -f FILE",
            PemMismatch::Passphrase => {
                "the private key is encrypted with a passphrase, which the server cannot prompt for: decrypt it with \
                 openssl pkey -in FILE -out NEW"
            }
            PemMismatch::PrivateKey => "the file is a private key",
            PemMismatch::PublicKey => "the file is a public key",
            PemMismatch::Certificate => "the file is a certificate",
            PemMismatch::Request => {
                "the file is a certificate signing request (CSR): use the certificate that the CA issued for it"
            }
            PemMismatch::Trusted => {
                "the file is in OpenSSL's trusted certificate format: convert it with openssl x509 -in FILE -out NEW"
            }
            PemMismatch::OtherPem => "the file contains a different type of PEM block",
            PemMismatch::Corrupt => "the file is corrupt or truncated",
            PemMismatch::NoPem => "the file has no line that begins with -----BEGIN",
        })
    }
}

impl PemMismatch {
    /// Explains why a file is not the `wanted` kind of PEM. Returns `None` if its `BEGIN` labels are right and no
    /// mistake is recognized; any parse error is then due to a corrupt block.
    pub fn find(contents: &[u8], wanted: ExpectedPem) -> Option<PemMismatch> {
        let labels = labels(contents);
        if labels.is_empty() {
            return Some(diagnose_non_pem(contents));
        }
        let has = |label: &str| labels.iter().any(|known| known == label);
        let is_private = |label: &String| label.ends_with("PRIVATE KEY");
        let is_found = match wanted {
            ExpectedPem::Certificate => has("CERTIFICATE"),
            ExpectedPem::PrivateKey => labels.iter().any(is_private),
            ExpectedPem::PublicKey => {
                labels.iter().any(|label| label.ends_with("PUBLIC KEY")) || has("CERTIFICATE")
            }
        };
        if is_found {
            let is_encrypted = has("ENCRYPTED PRIVATE KEY") || contains(contents, b"Proc-Type: 4,ENCRYPTED");
            return match wanted {
                ExpectedPem::PrivateKey if has("OPENSSH PRIVATE KEY") => Some(PemMismatch::OpenSsh),
                ExpectedPem::PrivateKey if is_encrypted => Some(PemMismatch::Passphrase),
                _ if is_indented(contents) => Some(PemMismatch::Indented),
                _ => contents.starts_with(BYTE_ORDER_MARK).then_some(PemMismatch::ByteOrderMark),
            };
        }
        Some(match &labels[0][..] {
            label if label.ends_with("PRIVATE KEY") => PemMismatch::PrivateKey,
            label if label.ends_with("PUBLIC KEY") => PemMismatch::PublicKey,
            label if label.ends_with("CERTIFICATE REQUEST") => PemMismatch::Request,
            "CERTIFICATE" => PemMismatch::Certificate,
            "TRUSTED CERTIFICATE" => PemMismatch::Trusted,
            "PKCS7" | "CMS" => PemMismatch::Pkcs7,
            _ => PemMismatch::OtherPem,
        })
    }
}

/// The text after `-----BEGIN` for each block of a PEM file, such as `CERTIFICATE`, even if the block is incomplete.
pub fn labels(contents: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(contents);
    let label =
        |after: &str| Some(after.split_once("-----")?.0.to_owned()).filter(|label| !label.contains('\n'));
    text.split("-----BEGIN ").skip(1).filter_map(label).collect()
}

/// True if all blocks are indented, as in a YAML file.
fn is_indented(contents: &[u8]) -> bool {
    let lines = || contents.split(|byte| *byte == b'\n');
    let begins_block = |line: &[u8]| line.starts_with(BEGIN);
    !lines().any(begins_block) && lines().map(<[u8]>::trim_ascii_start).any(begins_block)
}

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

fn contains(contents: &[u8], part: &[u8]) -> bool {
    contents.windows(part.len()).any(|window| window == part)
}

/// Recognizes a file without PEM blocks by its first bytes.
fn diagnose_non_pem(contents: &[u8]) -> PemMismatch {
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
        ([], _) => PemMismatch::Empty,
        ([0xff, 0xfe, ..] | [0xfe, 0xff, ..], _) => PemMismatch::Utf16,
        ([0xfe, 0xed, 0xfe, 0xed, ..], _) => PemMismatch::JavaKeyStore,
        // A PKCS#12 bundle begins with the INTEGER 3, its version.
        (_, Some([0x02, 0x01, 0x03, ..])) => PemMismatch::Pkcs12,
        // A private key begins with a version. A public or encrypted key begins with the identifier of its
        // algorithm.
        (_, Some([0x02, 0x01, ..] | [0x30, 0..0x80, 0x06, ..])) => PemMismatch::KeyInDer,
        (_, Some([0x30, ..])) => PemMismatch::CertificateInDer,
        (_, Some([0x06, ..])) => PemMismatch::Pkcs7,
        _ if contents.starts_with(b"ssh-") || contents.starts_with(b"ecdsa-sha2-") => PemMismatch::OpenSsh,
        _ => PemMismatch::NoPem,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(label: &str) -> Vec<u8> {
        format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n").into_bytes()
    }

    /// The verdicts are those of Go's `pem.Decode`.
    #[test]
    fn a_defect_hides_only_its_own_block() {
        let good = "-----BEGIN A-----\nAAAA\n-----END A-----\n";
        for (text, is_read) in [
            ("-----BEGIN B-----\r\nAQ ID\t\r\n-----END B----- \t\r\n", true),
            ("text\n-----BEGIN B-----\t\nName: value\n AQ\n\nID\n-----END B-----\n", true),
            ("-----BEGIN B-----\nAQID\n", false),
            ("-----BEGIN B-----\nAQI\n-----END B-----\n", false),
            ("-----BEGIN B-----\nAQID\n-----END C-----\n", false),
            ("-----BEGIN B-----\nAQID\n-----END B----- text\n", false),
            ("-----BEGIN B-----\nAQID-----END B-----\n", false),
            ("-----BEGIN B-----\nAQID\nName: value\n-----END B-----\n", false),
            (" -----BEGIN B-----\nAQID\n-----END B-----\n", false),
            ("# -----BEGIN B-----\nAQID\n-----END B-----\n", false),
            ("\u{feff}-----BEGIN B-----\nAQID\n-----END B-----\n", false),
        ] {
            let found = blocks(format!("{text}{good}").as_bytes());
            let found: Vec<_> = found.iter().map(|block| (&*block.label, &*block.der)).collect();
            let all: [(&str, &[u8]); 2] = [("B", &[1, 2, 3]), ("A", &[0, 0, 0])];
            assert_eq!(found, all[usize::from(!is_read)..], "{text:?}");
        }
    }

    #[test]
    fn labels_identify_a_file() {
        use ExpectedPem::{Certificate, PrivateKey, PublicKey};
        for (label, wanted, expected) in [
            ("CERTIFICATE", Certificate, None),
            ("CERTIFICATE", PublicKey, None),
            ("CERTIFICATE", PrivateKey, Some(PemMismatch::Certificate)),
            ("PRIVATE KEY", PrivateKey, None),
            ("RSA PRIVATE KEY", PrivateKey, None),
            ("EC PRIVATE KEY", Certificate, Some(PemMismatch::PrivateKey)),
            ("ENCRYPTED PRIVATE KEY", PrivateKey, Some(PemMismatch::Passphrase)),
            ("ENCRYPTED PRIVATE KEY", PublicKey, Some(PemMismatch::PrivateKey)),
            ("OPENSSH PRIVATE KEY", PrivateKey, Some(PemMismatch::OpenSsh)),
            ("PUBLIC KEY", PrivateKey, Some(PemMismatch::PublicKey)),
            ("CERTIFICATE REQUEST", Certificate, Some(PemMismatch::Request)),
            ("NEW CERTIFICATE REQUEST", PrivateKey, Some(PemMismatch::Request)),
            ("TRUSTED CERTIFICATE", Certificate, Some(PemMismatch::Trusted)),
            ("PKCS7", Certificate, Some(PemMismatch::Pkcs7)),
            ("DH PARAMETERS", PrivateKey, Some(PemMismatch::OtherPem)),
        ] {
            assert_eq!(PemMismatch::find(&block(label), wanted), expected, "{label} as {wanted:?}");
        }
        let old =
            b"-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\nAAAA\n";
        assert_eq!(PemMismatch::find(old, PrivateKey), Some(PemMismatch::Passphrase));
        let marked = [BYTE_ORDER_MARK, &block("PRIVATE KEY")].concat();
        assert_eq!(PemMismatch::find(&marked, PrivateKey), Some(PemMismatch::ByteOrderMark));
        // For some curves, openssl writes their parameters before the key.
        let both = [block("EC PARAMETERS"), block("EC PRIVATE KEY")].concat();
        assert_eq!(PemMismatch::find(&both, PrivateKey), None);
        assert_eq!(labels(&both), ["EC PARAMETERS", "EC PRIVATE KEY"]);
    }

    #[test]
    fn first_bytes_identify_a_file() {
        for (contents, expected) in [
            (&b""[..], PemMismatch::Empty),
            (b"\xff\xfe-\0-\0", PemMismatch::Utf16),
            (b"\xfe\xed\xfe\xed\0\0\0\x02", PemMismatch::JavaKeyStore),
            (b"\x30\x82\x09\x5f\x02\x01\x03\x30", PemMismatch::Pkcs12),
            (b"\x30\x82\x04\xbd\x02\x01\x00\x30", PemMismatch::KeyInDer),
            (b"\x30\x77\x02\x01\x01\x04\x20", PemMismatch::KeyInDer),
            (b"\x30\x59\x30\x13\x06\x07", PemMismatch::KeyInDer),
            (b"\x30\x82\x03\x0b\x30\x82\x06\xf3", PemMismatch::CertificateInDer),
            (b"\x30\x80\x06\x09", PemMismatch::Pkcs7),
            (b"ssh-rsa AAAA", PemMismatch::OpenSsh),
            (b"\x30", PemMismatch::NoPem),
            (b"hello", PemMismatch::NoPem),
        ] {
            assert_eq!(PemMismatch::find(contents, ExpectedPem::PrivateKey), Some(expected), "{contents:?}");
        }
    }
}
