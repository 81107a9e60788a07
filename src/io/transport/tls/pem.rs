//! Reads PEM files with rustls, and explains why one cannot be read. Nothing here repairs a file.

use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The end of a certificate's BEGIN and END lines, even with a label that rustls does not know.
const CERTIFICATE: &str = "CERTIFICATE-----";
/// A byte that occurs in every binary certificate or key, and in no text.
const DER_INTEGER: &str = "\x02";

/// What is wrong with a file, and what to do. It is a constant, because any part of a file could be a private key, and
/// the errors of rustls quote the file.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct PemError(&'static str);

/// The certificates in `file`, in order.
///
/// # Errors
/// The file has no certificate, or one that cannot be read.
pub fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let refuse = |error| explain(file, &error, CERTIFICATE_CAUSES);
    let found = CertificateDer::pem_slice_iter(file).collect::<Result<Vec<_>, _>>().map_err(refuse)?;
    // rustls silently skips a section unless BEGIN starts a line and has a known label. A node that lacks a CA or an
    // intermediate would start, and fail only when a connection needs that certificate.
    if found.is_empty() || has_other_certificates(file, found.len()) {
        return Err(refuse(Error::NoItemsFound));
    }
    Ok(found)
}

/// The first private key that rustls finds in `file`. A wrong one fails the later check against the certificate.
///
/// # Errors
/// The file has no key that can be read.
pub fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    PrivateKeyDer::from_pem_slice(file).map_err(|error| explain(file, &error, KEY_CAUSES))
}

/// Whether `file` shows signs of more than `count` certificates. One that is commented out line by line does not count.
fn has_other_certificates(file: &[u8], count: usize) -> bool {
    // Dropping the zero bytes reveals UTF-16, which PowerShell's `>>` appends to a file of any encoding.
    let text = String::from_utf8_lossy(file).replace(['\0', '\u{feff}'], "");
    let markers = text.split(['\n', '\r']).map(|line| match line.matches(CERTIFICATE).count() {
        1 if line.trim_start().starts_with('#') => 0,
        in_line => in_line,
    });
    markers.sum::<usize>() > 2 * count || text.contains(DER_INTEGER)
}

/// A text that a refused file may contain, and the message for such a file.
type Cause = (&'static str, &'static str);

const MISPLACED: &str = "a BEGIN or END line is missing, is indented, or shares its line with other text: copy the \
                         whole file, and put each of them on a line of its own";
const ENCRYPTED: &str = "it holds a private key that is encrypted, and a node cannot ask for its password: `openssl \
                         pkey -in FILE -out NEW` writes it without one";

const ENCODING_CAUSES: &[Cause] = &[
    ("-\0-\0-", "it contains UTF-16 text: save it as ASCII"),
    ("\u{feff}-----", "it has a byte order mark before a BEGIN line: save it as ASCII"),
    ("-----\\", "its line breaks are escaped as \\n: replace them with real ones"),
    (
        DER_INTEGER,
        "it contains data in a binary form: `openssl x509 -inform der` converts certificates, `openssl pkey -inform \
         der` keys, and `openssl pkcs12 -nodes` files with a password",
    ),
];
const CERTIFICATE_CAUSES: &[Cause] = &[
    ("BEGIN TRUSTED CERT", "it holds a TRUSTED CERTIFICATE: `openssl x509 -in FILE -out NEW` converts one"),
    ("509 CERTIFICATE-", "it holds an X509 CERTIFICATE: change that label to CERTIFICATE"),
    (CERTIFICATE, MISPLACED),
    ("PRIVATE KEY-", "it holds no certificate, but a private key: are cert= and key= mixed up?"),
    ("CERTIFICATE REQUEST-", "it holds no certificate, but a request for one: have the CA sign it"),
];
const KEY_CAUSES: &[Cause] = &[
    ("BEGIN ENCRYPTED", ENCRYPTED),
    ("BEGIN OPENSSH", "it holds a private key in OpenSSH's own form: `ssh-keygen -p -m PKCS8 -f FILE` converts it"),
    ("BEGIN DSA", "it holds a DSA key, which is not supported: issue a certificate for an ECDSA key"),
    ("PRIVATE KEY-", MISPLACED),
    (CERTIFICATE, "it holds no private key, but a certificate: are cert= and key= mixed up?"),
];

/// Chooses the message for a refused file. The first of `causes` that matches explains a section that was not found.
fn explain(file: &[u8], error: &Error, causes: &[Cause]) -> PemError {
    let text = String::from_utf8_lossy(file);
    let find = |causes: &[Cause]| causes.iter().find(|(sign, _)| text.contains(sign)).map(|(_, message)| *message);
    PemError(find(ENCODING_CAUSES).unwrap_or_else(|| match error {
        Error::MissingSectionEnd { .. } if !text.contains("-----END") => "it is truncated: copy the whole file",
        Error::MissingSectionEnd { .. } | Error::IllegalSectionStart { .. } => MISPLACED,
        // Old key formats have the header "Proc-Type: 4,ENCRYPTED".
        Error::Base64Decode(_) if text.contains("4,ENCRYPTED") => ENCRYPTED,
        Error::Base64Decode(_) => "it is damaged: the text between BEGIN and END is not base64; copy the file again",
        _ if file.is_empty() => "it is empty",
        _ => find(causes).unwrap_or("it holds no certificate or key in PEM form, which begins with -----BEGIN"),
    }))
}

#[cfg(test)]
mod tests {
    use rcgen::generate_simple_self_signed;

    use super::*;

    /// A new certificate and its key, in PEM form.
    fn issue() -> (String, String) {
        let made = generate_simple_self_signed(["app-1".to_owned()]).unwrap();
        (made.cert.pem().replace("\r\n", "\n"), made.signing_key.serialize_pem().replace("\r\n", "\n"))
    }

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect()
    }

    /// The forms of `pem` that rustls skips or rejects, each with a part of its message.
    fn unreadable_forms(pem: &str) -> Vec<(Vec<u8>, &'static str)> {
        vec![
            (format!("\u{feff}{pem}").into(), "byte order mark"),
            (utf16(pem, u16::to_le_bytes), "UTF-16"),
            (utf16(pem, u16::to_be_bytes), "UTF-16"),
            (pem.replace('\n', "\\n").into(), "escaped"),
            (pem.replace('\n', "\\\\n").into(), "escaped"),
            (pem.replace('\n', "\\r\\n").into(), "escaped"),
            (pem.replace('\n', "").into(), "shares its line"),
            (pem.replace('\n', " ").into(), "shares its line"),
            (format!("# ours\n{pem}").replace('\n', " ").into(), "shares its line"),
            (format!("  {}", pem.replace('\n', "\n  ")).into(), "indented"),
            (pem.replace('\n', "\n\t").into(), "indented"),
            (pem[40..].into(), "is missing"),
            (pem.replace("\nM", "\n!M").into(), "not base64"),
        ]
    }

    #[test]
    fn line_ends_comments_and_other_sections_do_not_change_the_result() {
        let (first, key) = issue();
        let (second, _) = issue();
        let clean = format!("{first}{key}{second}");
        let expected = [&first, &second].map(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap());
        let commented_out = format!("# {}\n", first.replace('\n', "\n# "));
        for file in [
            clean.replace('\n', "\r\n"),
            clean.replace('\n', "\r"),
            clean.replace('\n', " \n\n"),
            clean.trim_end().to_owned(),
            format!("{clean}\0"),
            format!("Bag Attributes\n    friendlyName: Jos\u{e9}\nKey Attributes: <No Attributes>\n{clean}"),
            format!("\u{feff}{commented_out}{clean}{commented_out}"),
            format!("{clean}{}", first.replace("CERTIFICATE", "CERTIFICATE REQUEST")),
            format!("{}{clean}", key.replace("PRIVATE KEY", "EC PARAMETERS")),
        ] {
            assert_eq!(certificates(file.as_bytes()).unwrap(), expected, "{file:?}");
            assert_eq!(private_key(file.as_bytes()).unwrap(), private_key(key.as_bytes()).unwrap());
        }
    }

    #[test]
    fn one_unreadable_certificate_refuses_the_bundle_wherever_it_stands() {
        let (good, _) = issue();
        let mut forms = unreadable_forms(&good);
        for label in ["X509 CERTIFICATE", "TRUSTED CERTIFICATE"] {
            forms.push((good.replace("CERTIFICATE", label).into(), label));
        }
        let good = good.as_bytes();
        forms.push((certificates(good).unwrap()[0].to_vec(), "binary form"));
        for (bad, cause) in forms {
            let bad = &[&bad[..], b"\n"].concat()[..];
            for parts in [&[bad][..], &[bad, good], &[good, bad], &[good, bad, good]] {
                let error = certificates(&parts.concat()).unwrap_err().to_string();
                // A section whose END is indented runs on into the next one, and so is not base64.
                let runs_on = cause == "indented" && error.contains("not base64");
                assert!(error.contains(cause) || runs_on, "{error}, not {cause}");
            }
        }
    }

    #[test]
    fn certificates_that_were_joined_without_a_line_break_are_refused() {
        let (cert, _) = issue();
        let error = certificates(format!("{}{cert}", cert.trim_end()).as_bytes()).unwrap_err();
        assert!(error.to_string().contains("shares its line"), "{error}");
    }

    #[test]
    fn a_truncated_certificate_before_another_is_refused() {
        let (cert, _) = issue();
        for length in CERTIFICATE.len() + "-----BEGIN ".len()..cert.trim_end().len() {
            assert!(certificates(format!("{}\n{cert}", &cert[..length]).as_bytes()).is_err(), "{length}");
        }
    }

    #[test]
    fn an_unreadable_key_is_refused_with_the_cause() {
        let (cert, key) = issue();
        let old = "-----BEGIN EC PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES,0\n\nAAAA\n-----END EC PRIVATE KEY-----";
        let mut forms = unreadable_forms(&key);
        forms.extend([
            (Vec::new(), "it is empty"),
            (private_key(key.as_bytes()).unwrap().secret_der().into(), "binary form"),
            (key[..90].into(), "truncated"),
            (key[28..key.len() - 26].into(), "begins with -----BEGIN"),
            (key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY").into(), "is encrypted"),
            (old.into(), "is encrypted"),
            (key.replace("PRIVATE KEY", "OPENSSH PRIVATE KEY").into(), "ssh-keygen"),
            (key.replace("PRIVATE KEY", "DSA PRIVATE KEY").into(), "DSA"),
            (cert.into(), "but a certificate"),
        ]);
        for (file, cause) in forms {
            let error = private_key(&file).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}, not {cause}");
        }
    }

    #[test]
    fn a_key_or_request_in_place_of_a_certificate_is_named() {
        let (cert, key) = issue();
        for (file, cause) in [(key, "a private key"), (cert.replace("CERTIFICATE", "CERTIFICATE REQUEST"), "a request")]
        {
            assert!(certificates(file.as_bytes()).unwrap_err().to_string().contains(cause), "{cause}");
        }
    }
}
