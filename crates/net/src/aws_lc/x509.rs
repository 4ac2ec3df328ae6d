//! Decodes certificates and revocation lists into Rust values.

use std::ffi::{CStr, c_int, c_void};
use std::ptr::{null, null_mut};

use aws_lc_sys as sys;

use super::key::{Key, KeyFault};
use super::{Element, Owned, bytes, elements, nested, succeeded};

/// Values in a certificate are nested less deeply.
const DEPTH_MAX: usize = 16;

/// The subject or issuer of a certificate.
pub struct Name {
    pub der: Vec<u8>,
    pub attributes: Vec<Attribute>,
}

pub struct Attribute {
    /// The object identifier, with dots.
    pub id: String,
    /// The number of the string type's ASN.1 tag.
    pub tag: c_int,
    pub value: Vec<u8>,
}

/// An alternative name, or the base of a name constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GeneralName {
    Dns(Vec<u8>),
    Email(Vec<u8>),
    Uri(Vec<u8>),
    /// In a constraint, the address is followed by its mask.
    Ip(Vec<u8>),
    Other,
}

#[derive(Clone, Debug, Default)]
pub struct NameConstraints {
    pub permitted: Vec<GeneralName>,
    pub excluded: Vec<GeneralName>,
}

pub struct Extension {
    /// The object identifier, with dots.
    pub id: String,
    pub is_critical: bool,
    /// `None` if it is malformed.
    pub value: Option<ExtensionValue>,
}

pub enum ExtensionValue {
    AlternativeNames(Vec<GeneralName>),
    NameConstraints(NameConstraints),
    /// Object identifiers, with dots.
    ExtendedKeyUsages(Vec<String>),
    /// Object identifiers, in DER.
    Policies(Vec<Vec<u8>>),
    DistributionPoints {
        has_relative_name: bool,
    },
    BasicConstraints {
        is_authority: bool,
        has_valid_path_length: bool,
    },
    /// Key usage, and the rules for policies.
    PathRule,
    /// Key identifiers, and where to find the issuer.
    IssuerHint,
    Unknown,
}

/// A decoded certificate.
pub struct X509(pub(super) Owned<sys::X509>);

// SAFETY: no method modifies the certificate, and AWS-LC locks what it caches in it.
unsafe impl Send for X509 {}
// SAFETY: as above.
unsafe impl Sync for X509 {}

impl X509 {
    /// `None` unless `der` is exactly one certificate in DER.
    pub fn decode(der: &[u8]) -> Option<Self> {
        // SAFETY: it is a `d2i` function. Both algorithms are parts of the live certificate.
        unsafe {
            let (x509, rest) =
                Owned::decode(der, |out, next, length| sys::d2i_X509(out, next, length), sys::X509_free)?;
            let mut outer = null();
            sys::X509_get0_signature(null_mut(), &raw mut outer, x509.as_ptr());
            let has_one_algorithm = sys::X509_ALGOR_cmp(outer, sys::X509_get0_tbs_sigalg(x509.as_ptr())) == 0;
            (rest == 0 && has_one_algorithm && is_der(der, DEPTH_MAX)).then_some(Self(x509))
        }
    }

    /// The magnitude of the serial number without leading zeros, and whether it is negative.
    pub fn serial(&self) -> (Vec<u8>, bool) {
        // SAFETY: the number is a part of the live certificate.
        unsafe {
            let serial = sys::X509_get0_serialNumber(self.0.as_ptr());
            (magnitude(serial), sys::ASN1_STRING_type(serial) == sys::V_ASN1_NEG_INTEGER)
        }
    }

    pub fn subject(&self) -> Option<Name> {
        // SAFETY: the name is a part of the live certificate.
        unsafe { name(sys::X509_get_subject_name(self.0.as_ptr())) }
    }

    pub fn issuer(&self) -> Option<Name> {
        // SAFETY: as above.
        unsafe { name(sys::X509_get_issuer_name(self.0.as_ptr())) }
    }

    /// Start and end of the validity in seconds since 1970.
    pub fn validity(&self) -> Option<(i64, i64)> {
        let mut start = 0;
        let mut end = 0;
        // SAFETY: both times are parts of the live certificate.
        unsafe {
            succeeded(sys::ASN1_TIME_to_posix(sys::X509_get0_notBefore(self.0.as_ptr()), &raw mut start))?;
            succeeded(sys::ASN1_TIME_to_posix(sys::X509_get0_notAfter(self.0.as_ptr()), &raw mut end))?;
        }
        Some((start, end))
    }

    /// The identifiers of this certificate's key and of its issuer's; empty if there is none.
    pub fn key_identifiers(&self) -> (Vec<u8>, Vec<u8>) {
        // SAFETY: the strings are null, or parts of the live certificate.
        unsafe {
            let x509 = self.0.as_ptr();
            (string(sys::X509_get0_subject_key_id(x509)), string(sys::X509_get0_authority_key_id(x509)))
        }
    }

    /// The public key. An elliptic curve must be given by its name, and its point must be uncompressed.
    pub fn key(&self) -> Result<Key, KeyFault> {
        const UNCOMPRESSED: u8 = 4;
        // SAFETY: all results but the key, which is a new reference, are parts of the live certificate.
        unsafe {
            let mut id = null_mut();
            let mut start = null();
            let mut length = 0;
            let mut algorithm = null_mut();
            let info = sys::X509_get_X509_PUBKEY(self.0.as_ptr());
            succeeded(sys::X509_PUBKEY_get0_param(
                &raw mut id,
                &raw mut start,
                &raw mut length,
                &raw mut algorithm,
                info,
            ))
            .ok_or(KeyFault::Malformed)?;
            let mut parameters = 0;
            sys::X509_ALGOR_get0(null_mut(), &raw mut parameters, null_mut(), algorithm);
            let first_byte = bytes(start, length.try_into().unwrap_or(0)).first();
            let fault = match sys::OBJ_obj2nid(id) {
                sys::NID_rsaEncryption if parameters != sys::V_ASN1_NULL => return Err(KeyFault::Malformed),
                sys::NID_rsaEncryption | sys::NID_ED25519 | sys::NID_MLDSA44 | sys::NID_MLDSA65 | sys::NID_MLDSA87 => {
                    KeyFault::Malformed
                }
                sys::NID_X9_62_id_ecPublicKey
                    if parameters == sys::V_ASN1_OBJECT && first_byte == Some(&UNCOMPRESSED) =>
                {
                    KeyFault::UnsupportedCurve
                }
                sys::NID_X9_62_id_ecPublicKey => return Err(KeyFault::UnsupportedCurve),
                _ => return Err(KeyFault::UnsupportedAlgorithm),
            };
            Key::new(Owned::new(sys::X509_get_pubkey(self.0.as_ptr()), sys::EVP_PKEY_free).ok_or(fault)?)
        }
    }

    /// OpenSSL's name of the algorithm that the issuer signed with, such as `ecdsa-with-SHA256`.
    pub fn signature_algorithm(&self) -> String {
        // SAFETY: the algorithm and its identifier are parts of the live certificate.
        unsafe {
            let mut id = null();
            sys::X509_ALGOR_get0(&raw mut id, null_mut(), null_mut(), sys::X509_get0_tbs_sigalg(self.0.as_ptr()));
            object_text(id, false)
        }
    }

    pub fn is_signed_by(&self, key: &Key) -> bool {
        // SAFETY: both are live.
        succeeded(unsafe { sys::X509_verify(self.0.as_ptr(), key.as_ptr()) }).is_some()
    }

    pub fn extensions(&self) -> Vec<Extension> {
        // SAFETY: the indexes are in range, and the extensions are parts of the live certificate.
        unsafe {
            (0..sys::X509_get_ext_count(self.0.as_ptr()))
                .map(|index| sys::X509_get_ext(self.0.as_ptr(), index))
                .map(|extension| Extension {
                    id: object_text(sys::X509_EXTENSION_get_object(extension), true),
                    is_critical: sys::X509_EXTENSION_get_critical(extension) != 0,
                    value: extension_value(extension),
                })
                .collect()
        }
    }
}

/// For a certificate that is signed with RSA-PSS: the object identifiers of its hash and of its mask's hash, and the
/// length of its salt, each in DER.
pub fn pss_parameters(certificate: &[u8]) -> Option<[&[u8]; 3]> {
    let parameters = nested(certificate, &[0, 1, 1])?;
    Some([nested(parameters, &[0, 0, 0])?, nested(parameters, &[1, 0, 1, 0])?, nested(parameters, &[2, 0])?])
}

/// The serial numbers in a revocation list, without sign and leading zeros.
pub fn revoked_serials(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    // SAFETY: it is a `d2i` function. The entries are parts of the live list.
    unsafe {
        let (list, _) =
            Owned::decode(der, |out, next, length| sys::d2i_X509_CRL(out, next, length), sys::X509_CRL_free)?;
        let entries = items::<sys::X509_REVOKED>(sys::X509_CRL_get_REVOKED(list.as_ptr()).cast());
        Some(entries.map(|entry| magnitude(sys::X509_REVOKED_get0_serialNumber(entry))).collect())
    }
}

/// When a revocation list was issued and when the next one is due, in seconds since 1970. `None` if it does not say.
#[cfg(feature = "member")]
pub fn revocation_list_validity(der: &[u8]) -> Option<(i64, i64)> {
    let mut start = 0;
    let mut end = 0;
    // SAFETY: it is a `d2i` function. Both times are parts of the live list, and only the second may be null.
    unsafe {
        let (list, _) =
            Owned::decode(der, |out, next, length| sys::d2i_X509_CRL(out, next, length), sys::X509_CRL_free)?;
        let next_update = sys::X509_CRL_get0_nextUpdate(list.as_ptr()).as_ref()?;
        succeeded(sys::ASN1_TIME_to_posix(sys::X509_CRL_get0_lastUpdate(list.as_ptr()), &raw mut start))?;
        succeeded(sys::ASN1_TIME_to_posix(next_update, &raw mut end))?;
    }
    Some((start, end))
}

/// AWS-LC's decoder of certificates also takes some of BER.
fn is_der(der: &[u8], depth: usize) -> bool {
    let is_valid = |element: &Element<'_>| match element.tag {
        tag if tag & sys::CBS_ASN1_CONSTRUCTED != 0 => is_der(element.content, depth - 1),
        sys::V_ASN1_SEQUENCE | sys::V_ASN1_SET => false,
        sys::V_ASN1_BOOLEAN => matches!(element.content, [0 | 0xff]),
        sys::V_ASN1_OBJECT => {
            let content = sys::CBS { data: element.content.as_ptr(), len: element.content.len() };
            // SAFETY: it points to the element's content.
            unsafe { sys::CBS_is_valid_asn1_oid(&raw const content) == 1 }
        }
        _ => true,
    };
    depth > 0 && elements(der).is_some_and(|all| all.iter().all(is_valid))
}

/// The identifiers in `certificatePolicies`. Qualifiers have no effect, so any are accepted.
fn policies(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    fn content<'a>(element: &Element<'a>, tag: i32) -> Option<&'a [u8]> {
        (element.tag == tag).then_some(element.content)
    }
    let id = |policy| content(elements(content(policy, sys::CBS_ASN1_SEQUENCE)?)?.first()?, sys::CBS_ASN1_OBJECT);
    elements(content(elements(der)?.first()?, sys::CBS_ASN1_SEQUENCE)?)?
        .iter()
        .map(|policy| Some(id(policy)?.to_vec()))
        .collect()
}

/// # Safety
/// `extension` is live.
unsafe fn extension_value(extension: *const sys::X509_EXTENSION) -> Option<ExtensionValue> {
    // SAFETY: `X509V3_EXT_d2i` returns a new object of the type that belongs to the identifier; `read` copies from it.
    unsafe {
        let id = sys::OBJ_obj2nid(sys::X509_EXTENSION_get_object(extension));
        let der = string(sys::X509_EXTENSION_get_data(extension));
        let decode = |read: &dyn Fn(*mut c_void) -> ExtensionValue| {
            let decoded = sys::X509V3_EXT_d2i(extension);
            succeeded(c_int::from(!decoded.is_null()))?;
            // These two have lists with tags of their own, which `is_der` cannot check.
            let is_canonical = !matches!(id, sys::NID_name_constraints | sys::NID_crl_distribution_points)
                || Owned::new(sys::X509V3_EXT_i2d(id, 0, decoded), sys::X509_EXTENSION_free)
                    .is_some_and(|encoded| string(sys::X509_EXTENSION_get_data(encoded.as_ptr())) == der);
            let value = read(decoded);
            sys::X509V3_EXT_free(id, decoded);
            (is_canonical && is_der(&der, DEPTH_MAX)).then_some(value)
        };
        match id {
            sys::NID_subject_alt_name => {
                decode(&|names| ExtensionValue::AlternativeNames(items(names).map(|name| general_name(name)).collect()))
            }
            sys::NID_name_constraints => decode(&|constraints| {
                let constraints = &*constraints.cast::<sys::NAME_CONSTRAINTS>();
                let [permitted, excluded] =
                    [constraints.permittedSubtrees, constraints.excludedSubtrees].map(|trees| {
                        items::<sys::GENERAL_SUBTREE>(trees.cast()).map(|tree| general_name((*tree).base)).collect()
                    });
                ExtensionValue::NameConstraints(NameConstraints { permitted, excluded })
            }),
            sys::NID_ext_key_usage => {
                decode(&|ids| ExtensionValue::ExtendedKeyUsages(items(ids).map(|id| object_text(id, true)).collect()))
            }
            sys::NID_certificate_policies => {
                policies(&der).filter(|_| is_der(&der, DEPTH_MAX)).map(ExtensionValue::Policies)
            }
            sys::NID_crl_distribution_points => decode(&|points| {
                let mut names = items::<sys::DIST_POINT>(points).filter_map(|point| (*point).distpoint.as_ref());
                ExtensionValue::DistributionPoints { has_relative_name: names.any(|name| name.type_ != 0) }
            }),
            sys::NID_basic_constraints => decode(&|constraints| {
                let sys::BASIC_CONSTRAINTS { ca, pathlen: length } = *constraints.cast();
                let mut value = 0;
                let is_valid = length.is_null()
                    || (succeeded(sys::ASN1_INTEGER_get_int64(&raw mut value, length)).is_some() && value >= 0);
                ExtensionValue::BasicConstraints { is_authority: ca != 0, has_valid_path_length: is_valid }
            }),
            sys::NID_key_usage
            | sys::NID_policy_constraints
            | sys::NID_policy_mappings
            | sys::NID_inhibit_any_policy => decode(&|_| ExtensionValue::PathRule),
            sys::NID_subject_key_identifier | sys::NID_authority_key_identifier | sys::NID_info_access => {
                decode(&|_| ExtensionValue::IssuerHint)
            }
            _ => Some(ExtensionValue::Unknown),
        }
    }
}

/// # Safety
/// `stack` is null, or a stack of `T` that outlives the iterator.
unsafe fn items<T>(stack: *const c_void) -> impl Iterator<Item = *const T> {
    // SAFETY: a null stack counts as empty, and the indexes are in range.
    unsafe {
        (0..sys::OPENSSL_sk_num(stack.cast()))
            .map(move |index| sys::OPENSSL_sk_value(stack.cast(), index).cast_const().cast())
    }
}

/// # Safety
/// `string` is null or live.
unsafe fn string(string: *const sys::ASN1_STRING) -> Vec<u8> {
    if string.is_null() {
        return Vec::new();
    }
    // SAFETY: by this function's contract.
    unsafe {
        bytes(sys::ASN1_STRING_get0_data(string), sys::ASN1_STRING_length(string).try_into().unwrap_or(0)).to_vec()
    }
}

/// # Safety
/// `integer` is live.
unsafe fn magnitude(integer: *const sys::ASN1_INTEGER) -> Vec<u8> {
    // SAFETY: by this function's contract.
    unsafe { string(integer) }.into_iter().skip_while(|byte| *byte == 0).collect()
}

/// An identifier that is longer than any in use is cut.
///
/// # Safety
/// `id` is live.
unsafe fn object_text(id: *const sys::ASN1_OBJECT, always_with_dots: bool) -> String {
    let mut text = [0_u8; 256];
    // SAFETY: the length is that of the buffer.
    unsafe { sys::OBJ_obj2txt(text.as_mut_ptr().cast(), text.len() as c_int, id, always_with_dots.into()) };
    CStr::from_bytes_until_nul(&text).map(|text| text.to_string_lossy().into_owned()).unwrap_or_default()
}

/// # Safety
/// `name` is live.
unsafe fn general_name(name: *const sys::GENERAL_NAME) -> GeneralName {
    // SAFETY: the value of these four types is a string.
    unsafe {
        let mut kind = 0;
        let value = sys::GENERAL_NAME_get0_value(name, &raw mut kind).cast();
        match kind {
            sys::GEN_DNS => GeneralName::Dns(string(value)),
            sys::GEN_EMAIL => GeneralName::Email(string(value)),
            sys::GEN_URI => GeneralName::Uri(string(value)),
            sys::GEN_IPADD => GeneralName::Ip(string(value)),
            _ => GeneralName::Other,
        }
    }
}

/// # Safety
/// `name` is live.
unsafe fn name(name: *mut sys::X509_NAME) -> Option<Name> {
    // SAFETY: the indexes are in range; the encoding and the entries are parts of the name.
    unsafe {
        let mut start = null();
        let mut length = 0;
        succeeded(sys::X509_NAME_get0_der(name, &raw mut start, &raw mut length))?;
        let attributes = (0..sys::X509_NAME_entry_count(name)).map(|index| {
            let entry = sys::X509_NAME_get_entry(name, index);
            let value = sys::X509_NAME_ENTRY_get_data(entry);
            let id = object_text(sys::X509_NAME_ENTRY_get_object(entry), true);
            Attribute { id, tag: sys::ASN1_STRING_type(value), value: string(value) }
        });
        Some(Name { der: bytes(start, length).to_vec(), attributes: attributes.collect() })
    }
}
