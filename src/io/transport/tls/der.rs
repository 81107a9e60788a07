//! Reads the fields of a certificate that webpki does not expose, such as DNS names that are not valid host names.
//!
//! Nothing here verifies a certificate. The results only remove rights, or explain an error.
//!
//! No X.509 library can replace this module, because it must read every certificate that webpki accepts. Otherwise a
//! certificate would either keep the rights that its misplaced roles remove, or lose those that a running member needs.
//! webpki does not look inside the subject, and reads alternative names only as far as it needs them. The libraries
//! parse all of it, or return nothing:
//!
//! - x509-cert 0.3 rejects a name that is not ASCII, a serial number with leading zeros, a `UniversalString` in the
//!   subject, and an extension whose identifier is a UUID.
//! - x509-parser 0.18 reads those, but rejects a malformed subject, and all alternative names if one is malformed. It
//!   also adds about 20 crates to the build.

pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
pub(super) const OID: u8 = 0x06;
pub(super) const SEQUENCE: u8 = 0x30;
const EXTENSIONS: u8 = 0xa3;

/// The tags of subject alternative names (RFC 5280, section 4.2.1.6).
pub(super) const DNS_NAME: u8 = 0x82;
pub(super) const URI: u8 = 0x86;
pub(super) const IP_ADDRESS: u8 = 0x87;

/// The object identifier 2.5.29.17.
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];

/// Iterates over consecutive DER values, as pairs of tag and contents. Ends at the first malformed value.
#[derive(Clone, Copy, Default)]
pub(super) struct Values<'a>(pub &'a [u8]);

impl<'a> Values<'a> {
    /// Skips to the next value with this tag, and returns its contents.
    pub fn next_with(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.find(|(found, _)| *found == tag).map(|(_, contents)| contents)
    }
}

impl<'a> Iterator for Values<'a> {
    type Item = (u8, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let (&[tag, first], mut rest) = self.0.split_first_chunk()?;
        let mut length = usize::from(first);
        // In the long form, the first byte gives the number of length bytes.
        if first >= 0x80 {
            let length_bytes;
            (length_bytes, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
            length = 0;
            for byte in length_bytes {
                length = length.checked_mul(256)? | usize::from(*byte);
            }
        }
        let (contents, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((tag, contents))
    }
}

/// The contents of some fields of a certificate of any X.509 version (RFC 5280, section 4.1).
pub(super) struct Fields<'a> {
    pub issuer: &'a [u8],
    pub subject: &'a [u8],
    /// The `SubjectPublicKeyInfo`.
    pub public_key: &'a [u8],
    after_public_key: Values<'a>,
}

impl<'a> Fields<'a> {
    /// `None` if `certificate` is malformed.
    pub fn read(certificate: &'a [u8]) -> Option<Self> {
        let certificate = Values(certificate).next_with(SEQUENCE)?;
        let mut fields = Values(Values(certificate).next_with(SEQUENCE)?);
        let _signature_algorithm = fields.next_with(SEQUENCE)?;
        let issuer = fields.next_with(SEQUENCE)?;
        let _validity = fields.next_with(SEQUENCE)?;
        let subject = fields.next_with(SEQUENCE)?;
        let public_key = fields.next_with(SEQUENCE)?;
        Some(Self { issuer, subject, public_key, after_public_key: fields })
    }

    /// The values in the subject, such as the common name.
    pub fn subject_values(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let attributes = Values(self.subject).flat_map(|(_, set)| Values(set));
        attributes.filter_map(|(_, type_and_value)| Some(Values(type_and_value).nth(1)?.1))
    }

    /// The subject alternative names; `None` if the certificate lacks that extension.
    pub fn alternative_names(mut self) -> Option<Values<'a>> {
        let extensions = Values(self.after_public_key.next_with(EXTENSIONS)?).next_with(SEQUENCE)?;
        for (_, extension) in Values(extensions) {
            let mut extension = Values(extension);
            if extension.next_with(OID) == Some(SUBJECT_ALT_NAME) {
                return Values(extension.next_with(OCTET_STRING)?).next_with(SEQUENCE).map(Values);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use rcgen::generate_simple_self_signed;

    use super::*;

    fn names(certificate: &[u8]) -> Option<Vec<(u8, &[u8])>> {
        Some(Fields::read(certificate)?.alternative_names()?.collect())
    }

    #[test]
    fn names_of_any_length_are_read() {
        let long = "a".repeat(300);
        let made = generate_simple_self_signed([long.clone(), "10.0.0.1".to_owned()]).unwrap();
        assert_eq!(names(made.cert.der()).unwrap(), [(DNS_NAME, long.as_bytes()), (IP_ADDRESS, &[10, 0, 0, 1])]);
    }

    #[test]
    fn a_damaged_certificate_causes_no_panic() {
        let certificate = generate_simple_self_signed(["app-1".to_owned()]).unwrap().cert.der().to_vec();
        for at in 0..certificate.len() {
            assert_eq!(names(&certificate[..at]), None);
            for byte in [0, 0x7f, 0x80, 0x84, 0x88, 0x89, 0xff] {
                let mut damaged = certificate.clone();
                damaged[at] = byte;
                names(&damaged);
            }
        }
    }
}
