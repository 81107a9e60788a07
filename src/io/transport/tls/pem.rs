//! Reads PEM files as they occur in practice: on one line, with escaped line breaks, comments or old labels, indented,
//! or in another system's encoding.
//!
//! No error message contains any part of a file, because that could be a private key.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

const DASHES: &str = "-----";

/// The sections of a file, each normalised for `rustls` to three lines: BEGIN, the base64 text, END.
struct Sections {
    text: String,
    /// Their labels.
    labels: Vec<String>,
    /// The end of the error message for a file without a section.
    non_pem_hint: &'static str,
}

/// The certificates in `file`, in order.
///
/// # Errors
/// What is wrong with the file, as a sentence that begins with "it".
pub fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let sections = Sections::read(file)?;
    let found = CertificateDer::pem_slice_iter(sections.text.as_bytes()).collect::<Result<Vec<_>, _>>();
    match found.map_err(|_| damaged("a certificate"))? {
        none if none.is_empty() => Err(format!("it holds no certificate in PEM form{}", sections.contents_hint())),
        found => Ok(found),
    }
}

/// The first private key in `file`.
///
/// # Errors
/// What is wrong with the file, as a sentence that begins with "it".
pub fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let sections = Sections::read(file)?;
    let is_key = |label: &&String| label.ends_with("PRIVATE KEY");
    match sections.labels.iter().find(is_key).map(String::as_str) {
        None => Err(format!("it holds no private key in PEM form{}", sections.contents_hint())),
        Some("ENCRYPTED PRIVATE KEY") => {
            Err("it holds a private key that is encrypted, and a node cannot ask for its \
                                              password: `openssl pkey -in FILE -out NEW` writes it without one"
                .to_owned())
        }
        Some("OPENSSH PRIVATE KEY") => {
            Err("it holds a private key in OpenSSH's own form: `ssh-keygen -p -m PKCS8 -f FILE` converts it".to_owned())
        }
        Some(_) => PrivateKeyDer::from_pem_slice(sections.text.as_bytes()).map_err(|_| damaged("its private key")),
    }
}

fn damaged(what: &str) -> String {
    format!("it is damaged: the text between BEGIN and END of {what} is not base64; copy the file again")
}

impl Sections {
    fn read(file: &[u8]) -> Result<Self, String> {
        // Removes byte order marks, and the zero bytes of UTF-16. The sections are ASCII, so they lose nothing.
        let text = file.iter().filter(|byte| byte.is_ascii() && **byte != 0).map(|byte| char::from(*byte));
        let text = text.collect::<String>().replace("\\\\", "\\").replace("\\r", "").replace("\\n", "\n");
        let text = text.replace('\r', "\n").split_inclusive('\n').filter(|line| !is_comment(line)).collect::<String>();
        let mut sections =
            Self { text: String::new(), labels: Vec::new(), non_pem_hint: describe_non_pem(file, &text) };
        let mut rest = text.as_str();
        while let Some((_, after_begin)) = rest.split_once("-----BEGIN ") {
            let truncated = || "it is truncated: a section begins and does not end; copy the whole file".to_owned();
            let (label, after_begin) = after_begin.split_once(DASHES).ok_or_else(truncated)?;
            let (body, after) = after_begin.split_once(&format!("-----END {label}-----")).ok_or_else(truncated)?;
            if body.contains(DASHES) {
                return Err(truncated());
            }
            sections.add(label, body);
            rest = after;
        }
        Ok(sections)
    }

    fn add(&mut self, label: &str, body: &str) {
        // Old key formats have headers such as "Proc-Type: 4,ENCRYPTED".
        let is_encrypted = body.contains("4,ENCRYPTED");
        let base64 = body.lines().filter(|line| !line.contains(':')).flat_map(str::split_whitespace);
        let label = match label {
            _ if is_encrypted => "ENCRYPTED PRIVATE KEY",
            "X509 CERTIFICATE" | "X.509 CERTIFICATE" => "CERTIFICATE",
            label => label,
        };
        self.text.extend(["-----BEGIN ", label, "-----\n"]);
        self.text.extend(base64);
        self.text.extend(["\n-----END ", label, "-----\n"]);
        self.labels.push(label.to_owned());
    }

    /// The end of an error message: what the file contains instead of the expected section.
    fn contents_hint(&self) -> &'static str {
        let holds = |what| self.labels.iter().any(|label| label.ends_with(what));
        match self.labels.is_empty() {
            true => self.non_pem_hint,
            false if holds("PRIVATE KEY") => ", but a private key: are cert= and key= mixed up?",
            false if holds("CERTIFICATE REQUEST") => ", but a request for one: have the CA sign it",
            false if holds("TRUSTED CERTIFICATE") => {
                ", but one in OpenSSL's own form: `openssl x509 -in FILE -out NEW` converts it"
            }
            false if holds("CERTIFICATE") => ", but a certificate: are cert= and key= mixed up?",
            false => ", but something else",
        }
    }
}

/// Whether a line is commented out. A line with a whole section is not: in a file that has lost its line breaks, the
/// sections follow a comment on the same line.
fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with('#') && !(line.contains("-----BEGIN ") && line.contains("-----END "))
}

/// Describes a file without a section.
fn describe_non_pem(file: &[u8], text: &str) -> &'static str {
    match file.first() {
        None => ": it is empty",
        // An ASN.1 sequence.
        Some(0x30) if !text.contains(DASHES) => {
            ", but a binary form: `openssl x509 -inform der` converts certificates, `openssl pkey -inform der` keys, \
             and `openssl pkcs12 -nodes` files with a password"
        }
        Some(_) if text.contains("-----END ") => ": its beginning is missing; copy the whole file",
        Some(_) => ": that form begins with -----BEGIN",
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertifiedKey, generate_simple_self_signed};

    use super::*;

    #[test]
    fn malformed_files_are_read_if_possible_and_otherwise_refused_with_the_cause() {
        let CertifiedKey { cert, signing_key } = generate_simple_self_signed(["app-1".to_owned()]).unwrap();
        let (cert_pem, key) = (cert.pem().replace("\r\n", "\n"), signing_key.serialize_pem().replace("\r\n", "\n"));
        let both = format!("{cert_pem}{key}{cert_pem}");
        let utf16 = |mark: &[u8], bytes: fn(u16) -> [u8; 2]| {
            mark.iter().copied().chain(both.encode_utf16().flat_map(bytes)).collect::<Vec<_>>()
        };
        let readable: Vec<Vec<u8>> = vec![
            both.clone().into(),
            both.replace('\n', "").into(),
            both.replace('\n', " ").into(),
            both.replace('\n', "\\n").into(),
            both.replace('\n', "\\\\n").into(),
            both.replace('\n', "\\r\\n").into(),
            both.replace('\n', "\r\n").into(),
            both.replace('\n', "\r").into(),
            both.replace('\n', "\n\t  ").into(),
            format!("\u{feff}{both}").into(),
            format!("Bag Attributes\n    friendlyName: Jos\u{e9}\nKey Attributes: <No Attributes>\n{both}").into(),
            format!("{both}# the old one:\n{}", both.replace("-----B", "#-----B").replace('\n', "\n#")).into(),
            format!("# ours\n{both}").replace('\n', " ").into(),
            both.replace(" CERTIFICATE", " X509 CERTIFICATE").into(),
            utf16(&[0xff, 0xfe], u16::to_le_bytes),
            utf16(&[0xfe, 0xff], u16::to_be_bytes),
        ];
        for file in readable {
            let found = certificates(&file).unwrap();
            assert_eq!(found, [cert.der().clone(), cert.der().clone()], "{:?}", String::from_utf8_lossy(&file));
            assert_eq!(private_key(&file).unwrap().secret_der(), signing_key.serialize_der());
        }
        let old = "-----BEGIN EC PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES,0\n\nAAAA\n-----END EC PRIVATE KEY-----";
        let unreadable: [(Vec<u8>, &str); 11] = [
            (Vec::new(), "it is empty"),
            (signing_key.serialize_der(), "binary form"),
            (key[..90].into(), "truncated"),
            (key[40..].into(), "its beginning is missing"),
            (format!("{}{cert_pem}", &key[..90]).into(), "truncated"),
            (key.replace("\nM", "\n!M").into(), "is not base64"),
            (key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY").into(), "is encrypted"),
            (old.into(), "is encrypted"),
            (key.replace("PRIVATE KEY", "OPENSSH PRIVATE KEY").into(), "ssh-keygen"),
            (cert_pem.into(), "but a certificate"),
            (key[28..key.len() - 26].into(), "begins with -----BEGIN"),
        ];
        for (file, cause) in unreadable {
            let error = private_key(&file).unwrap_err();
            assert!(error.contains(cause), "{error}, not {cause}");
        }
        assert!(certificates(key.as_bytes()).unwrap_err().contains("but a private key"));
    }
}
