//! Names the algorithms that certificates cannot use, for error messages.
//!
//! rustls and webpki decide what is supported. This module is only consulted after one of them has failed.

use std::ops::RangeInclusive;

use rustls::pki_types::alg_id;

use crate::transport::tls::der::{BIT_STRING, INTEGER, OID, SEQUENCE, Values};

/// The keys with which a node, client or tool can sign its handshakes.
pub(super) const OWN_KEYS: &str = "ECDSA on P-256 or P-384, Ed25519, or RSA with 2048, 3072 or 4096 bits";
const OWN_RSA_BITS: [usize; 3] = [2048, 3072, 4096];

/// The signatures on certificates that can be verified.
pub(super) const SIGNATURES: &str = "a CA must sign with ECDSA on P-256 or P-384 and SHA-256 or SHA-384, with Ed25519, or with RSA of 2048 to 8192 \
     bits and SHA-256, SHA-384 or SHA-512";
const CA_RSA_BITS: RangeInclusive<usize> = 2048..=8192;

const EC_PUBLIC_KEY: &str = "1.2.840.10045.2.1";
const RSA_PSS: &str = "1.2.840.113549.1.1.10";

/// The names of unsupported algorithms and curves, by object identifier.
const NAMES: [(&str, &str); 16] = [
    ("1.2.840.10040.4.1", "DSA"),
    ("1.2.840.10045.3.1.1", "P-192"),
    ("1.2.840.10045.4.1", "ECDSA and SHA-1"),
    ("1.2.840.10045.4.3.1", "ECDSA and SHA-224"),
    ("1.2.840.10045.4.3.4", "ECDSA and SHA-512"),
    ("1.2.840.113549.1.1.4", "RSA and MD5"),
    ("1.2.840.113549.1.1.5", "RSA and SHA-1"),
    (RSA_PSS, "RSA-PSS"),
    ("1.2.840.113549.1.1.14", "RSA and SHA-224"),
    ("1.3.36.3.3.2.8.1.1.7", "brainpoolP256r1"),
    ("1.3.36.3.3.2.8.1.1.11", "brainpoolP384r1"),
    ("1.3.101.113", "Ed448"),
    ("1.3.132.0.10", "secp256k1"),
    ("1.3.132.0.33", "P-224"),
    ("1.3.132.0.35", "P-521"),
    ("2.16.840.1.101.3.4.3.2", "DSA and SHA-256"),
];

/// Explains an unsupported signature, given the contents of its `AlgorithmIdentifier`. Like the other explanations, it
/// continues a sentence whose subject is a certificate.
pub(super) fn explain_signature(algorithm: &[u8]) -> String {
    let oid = dotted(Values(algorithm).next_with(OID).unwrap_or_default());
    if oid == RSA_PSS {
        return "is signed with unsupported RSA-PSS parameters: the hash must be SHA-256, SHA-384 or SHA-512, and the \
                salt as long as the hash (OpenSSL: -sigopt rsa_pss_saltlen:digest)"
            .to_owned();
    }
    format!("is signed with {}, which is not supported: {SIGNATURES}", name_of(&oid))
}

/// Explains a CA's key that does not fit a signature, given the contents of the key's `AlgorithmIdentifier`. `None` if
/// the algorithm is supported: then the key belongs to another CA of the same name.
pub(super) fn explain_ca_algorithm(algorithm: &[u8]) -> Option<String> {
    unsupported_algorithm(algorithm).map(|key| explain_ca(&key))
}

/// Explains a CA's RSA key of an unsupported size, given the contents of its `SubjectPublicKeyInfo`. webpki reports
/// such a key as an invalid signature.
pub(super) fn explain_ca_key_size(public_key: &[u8]) -> Option<String> {
    let bits = rsa_bits(public_key).filter(|bits| !CA_RSA_BITS.contains(bits))?;
    Some(explain_ca(&format!("RSA with {bits} bits")))
}

fn explain_ca(key: &str) -> String {
    format!("is signed by a CA whose key is not supported ({key}): {SIGNATURES}")
}

/// Describes a key that cannot sign handshakes, given the contents of its `SubjectPublicKeyInfo`.
pub(super) fn unsupported_own_key(public_key: &[u8]) -> Option<String> {
    match rsa_bits(public_key) {
        Some(bits) if OWN_RSA_BITS.contains(&bits) => None,
        Some(bits) => Some(format!("RSA with {bits} bits")),
        None => unsupported_algorithm(Values(public_key).next_with(SEQUENCE)?),
    }
}

fn unsupported_algorithm(algorithm: &[u8]) -> Option<String> {
    let supported = [alg_id::ECDSA_P256, alg_id::ECDSA_P384, alg_id::ED25519, alg_id::RSA_ENCRYPTION];
    if supported.iter().any(|known| known.as_ref() == algorithm) {
        return None;
    }
    let mut parts = Values(algorithm);
    let oid = dotted(parts.next_with(OID)?);
    if oid != EC_PUBLIC_KEY {
        return Some(name_of(&oid));
    }
    match parts.next_with(OID) {
        Some(curve) => Some(format!("ECDSA on {}", name_of(&dotted(curve)))),
        None => Some("ECDSA with explicit parameters instead of a named curve".to_owned()),
    }
}

/// The size of the modulus; `None` if this is not an RSA key.
fn rsa_bits(public_key: &[u8]) -> Option<usize> {
    let mut parts = Values(public_key);
    if parts.next_with(SEQUENCE)? != alg_id::RSA_ENCRYPTION.as_ref() {
        return None;
    }
    let (_unused_bits, key) = parts.next_with(BIT_STRING)?.split_first()?;
    let modulus = Values(Values(key).next_with(SEQUENCE)?).next_with(INTEGER)?;
    // A leading zero byte, which keeps the number positive, counts as eight leading zeros.
    Some(modulus.len().saturating_mul(8) - modulus.first()?.leading_zeros() as usize)
}

fn name_of(oid: &str) -> String {
    match NAMES.iter().find(|(known, _)| *known == oid) {
        Some((_, name)) => (*name).to_owned(),
        None => format!("OID {oid}"),
    }
}

/// The dotted form of an object identifier. An unauthenticated sender chooses it, so a long one is truncated.
fn dotted(oid: &[u8]) -> String {
    const BYTES_MAX: usize = 32;
    let mut arcs = Vec::new();
    for digits in oid.get(..BYTES_MAX).unwrap_or(oid).split_inclusive(|byte| *byte < 0x80) {
        let arc = digits.iter().fold(0_u64, |arc, digit| arc.saturating_mul(128) | u64::from(digit & 0x7f));
        if arcs.is_empty() {
            // The first number encodes two arcs.
            let first = (arc / 40).min(2);
            arcs.extend([first, arc - 40 * first]);
        } else {
            arcs.push(arc);
        }
    }
    arcs.iter().map(ToString::to_string).collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_algorithm_is_named_by_its_object_identifier() {
        assert!(explain_signature(alg_id::ML_DSA_44.as_ref()).contains("OID 2.16.840.1.101.3.4.3.17,"));
    }

    #[test]
    fn a_malformed_algorithm_gives_a_short_message() {
        let long = |byte| [&[OID, 0x82, 4, 0][..], &[byte; 1024]].concat();
        for algorithm in [vec![], vec![OID], vec![OID, 0], vec![OID, 0xff], long(0xff), long(0x7f)] {
            assert!(explain_signature(&algorithm).len() < 400);
            assert!(explain_ca_algorithm(&algorithm).unwrap_or_default().len() < 400);
            assert_eq!(unsupported_own_key(&algorithm), None);
        }
    }
}
