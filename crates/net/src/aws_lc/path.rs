//! Verifies one certification path with AWS-LC's `X509_verify_cert`: signatures, validity, who may issue certificates,
//! path lengths, name constraints and policies.
//!
//! AWS-LC chooses issuers without going back, and obeys fields that Go ignores: key identifiers, Netscape's certificate
//! type, and host names and email addresses in the subject. So it gets decoded copies that are named after their
//! position and lack those fields. It still verifies each signature over the original bytes, which a decoded
//! certificate keeps (see `i2d_X509_tbs`); if it ever encoded a copy again, the signature would fail.

use std::ffi::{CStr, c_int, c_void};
use std::ptr::null_mut;

use aws_lc_sys as sys;

use super::x509::{GeneralName, NameConstraints};
use super::{Owned, succeeded};

/// A certificate of a path, and what to check in place of its own alternative names and name constraints.
pub struct PathEntry<'a> {
    pub der: &'a [u8],
    /// Only DNS names and IP addresses, like the constraints.
    pub names: Vec<GeneralName>,
    pub constraints: Option<NameConstraints>,
}

/// What is wrong with a path. Numbers are positions in it.
#[derive(Debug)]
pub enum PathFault {
    OutsideValidity(usize),
    NotAnAuthority(usize),
    TooLong(usize),
    NameNotPermitted(usize),
    NameExcluded(usize),
    Policies,
    /// AWS-LC's text.
    Other(String),
}

/// Verifies a path from a peer's certificate, which is first, to a trusted one, which is last. They may be the same.
pub fn verify_path(path: &[PathEntry<'_>], unix_seconds: i64) -> Result<(), PathFault> {
    let failed = || PathFault::Other("a certificate cannot be decoded".to_owned());
    let copies = path.iter().enumerate().map(|(position, entry)| copy(entry, position, path.len() - 1));
    let copies: Vec<_> = copies.collect::<Option<_>>().ok_or_else(failed)?;
    let (code, position) = verify_copies(&copies, unix_seconds).ok_or_else(failed)?;
    Err(match code {
        sys::X509_V_OK => return Ok(()),
        sys::X509_V_ERR_CERT_NOT_YET_VALID | sys::X509_V_ERR_CERT_HAS_EXPIRED => PathFault::OutsideValidity(position),
        sys::X509_V_ERR_INVALID_CA => PathFault::NotAnAuthority(position),
        // The issuer has the right name, so its key usage or its basic constraints rule it out.
        sys::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY if position + 1 < path.len() => {
            PathFault::NotAnAuthority(position + 1)
        }
        sys::X509_V_ERR_PATH_LENGTH_EXCEEDED => PathFault::TooLong(position),
        sys::X509_V_ERR_PERMITTED_VIOLATION => PathFault::NameNotPermitted(position),
        sys::X509_V_ERR_EXCLUDED_VIOLATION => PathFault::NameExcluded(position),
        sys::X509_V_ERR_NO_EXPLICIT_POLICY | sys::X509_V_ERR_INVALID_POLICY_EXTENSION => PathFault::Policies,
        _ => {
            // SAFETY: the result is a static string.
            let text = unsafe { CStr::from_ptr(sys::X509_verify_cert_error_string(code.into())) };
            PathFault::Other(text.to_string_lossy().into_owned())
        }
    })
}

/// Returns AWS-LC's result code, and the position that it is about.
fn verify_copies(copies: &[Owned<sys::X509>], unix_seconds: i64) -> Option<(c_int, usize)> {
    let leaf = copies.first()?;
    let root = copies.last()?;
    // SAFETY: the stacks borrow the copies. The context, which is dropped first, borrows the store and the stacks.
    unsafe {
        let stack = |copies: &[Owned<sys::X509>]| {
            let stack = Owned::new(sys::OPENSSL_sk_new_null(), sys::OPENSSL_sk_free)?;
            copies.iter().all(|copy| sys::OPENSSL_sk_push(stack.as_ptr(), copy.as_ptr().cast()) != 0).then_some(stack)
        };
        let intermediates = stack(copies.get(1..copies.len() - 1).unwrap_or_default())?;
        let trusted = stack(std::slice::from_ref(root))?;
        let store = Owned::new(sys::X509_STORE_new(), sys::X509_STORE_free)?;
        let owned_context = Owned::new(sys::X509_STORE_CTX_new(), sys::X509_STORE_CTX_free)?;
        let context = owned_context.as_ptr();
        succeeded(sys::X509_STORE_CTX_init(context, store.as_ptr(), leaf.as_ptr(), intermediates.as_ptr().cast()))?;
        sys::X509_STORE_CTX_set0_trusted_stack(context, trusted.as_ptr().cast());
        sys::X509_STORE_CTX_set_time_posix(context, 0, unix_seconds);
        // Without these extensions, any policies are valid.
        let has = |id| copies.iter().any(|copy| sys::X509_get_ext_by_NID(copy.as_ptr(), id, -1) >= 0);
        let has_policy_rules = has(sys::NID_policy_constraints) || has(sys::NID_policy_mappings);
        let policies = if has_policy_rules { sys::X509_V_FLAG_POLICY_CHECK } else { 0 };
        sys::X509_STORE_CTX_set_flags(context, (sys::X509_V_FLAG_PARTIAL_CHAIN | policies).try_into().ok()?);
        // Where a policy is required, AWS-LC fails unless it has a list of acceptable ones. The identifier is static.
        let any_policy = sys::OBJ_nid2obj(sys::NID_any_policy);
        succeeded(sys::X509_VERIFY_PARAM_add0_policy(sys::X509_STORE_CTX_get0_param(context), any_policy))?;
        if succeeded(sys::X509_verify_cert(context)).is_some() {
            return Some((sys::X509_V_OK, 0));
        }
        let code = Some(sys::X509_STORE_CTX_get_error(context)).filter(|code| *code != sys::X509_V_OK)?;
        let position = usize::try_from(sys::X509_STORE_CTX_get_error_depth(context)).unwrap_or(0);
        Some((code, position.min(copies.len() - 1)))
    }
}

/// Decodes a copy that the certificate at the next position has issued.
fn copy(entry: &PathEntry<'_>, position: usize, last: usize) -> Option<Owned<sys::X509>> {
    // SAFETY: it is a `d2i` function. Nobody else has the copy, the indexes are in range, a deleted extension belongs
    // to the caller, and the setters copy their arguments.
    unsafe {
        let (copy, _) = Owned::decode(entry.der, |out, next, length| sys::d2i_X509(out, next, length), sys::X509_free)?;
        let x509 = copy.as_ptr();
        for index in (0..sys::X509_get_ext_count(x509)).rev() {
            let is_kept = match sys::OBJ_obj2nid(sys::X509_EXTENSION_get_object(sys::X509_get_ext(x509, index))) {
                sys::NID_basic_constraints | sys::NID_key_usage => position > 0,
                sys::NID_certificate_policies
                | sys::NID_policy_constraints
                | sys::NID_policy_mappings
                | sys::NID_inhibit_any_policy => true,
                _ => false,
            };
            if !is_kept {
                sys::X509_EXTENSION_free(sys::X509_delete_ext(x509, index));
            }
        }
        // Before version 3, a certificate cannot say that it is an authority. AWS-LC takes it for one if it has version
        // 1 and has issued itself. Other authorities must not have, or AWS-LC would ignore their path length.
        let is_old_root = position == last && sys::X509_get_version(x509) < sys::X509_VERSION_3.into();
        if is_old_root {
            succeeded(sys::X509_set_version(x509, sys::X509_VERSION_1.into()))?;
        }
        let issuer = if is_old_root || last == 0 { position } else { position + 1 };
        succeeded(sys::X509_set_subject_name(x509, position_name(position)?.as_ptr()))?;
        succeeded(sys::X509_set_issuer_name(x509, position_name(issuer)?.as_ptr()))?;
        let add = |id, value: *mut c_void| succeeded(sys::X509_add1_ext_i2d(x509, id, value, 0, 0));
        if !entry.names.is_empty() {
            let names = Owned::new(sys::GENERAL_NAMES_new(), sys::GENERAL_NAMES_free)?;
            entry.names.iter().try_for_each(|name| push(names.as_ptr().cast(), general_name(name)?))?;
            add(sys::NID_subject_alt_name, names.as_ptr().cast())?;
        }
        if let Some(constraints) = &entry.constraints {
            add(sys::NID_name_constraints, name_constraints(constraints)?.as_ptr().cast())?;
        }
        Some(copy)
    }
}

fn position_name(position: usize) -> Option<Owned<sys::X509_NAME>> {
    let text = position.to_string();
    // SAFETY: the name is live, and the length is that of the text, which is copied.
    unsafe {
        let name = Owned::new(sys::X509_NAME_new(), sys::X509_NAME_free)?;
        let id = sys::NID_organizationName;
        let length = text.len().try_into().ok()?;
        succeeded(sys::X509_NAME_add_entry_by_NID(name.as_ptr(), id, sys::MBSTRING_ASC, text.as_ptr(), length, -1, 0))?;
        Some(name)
    }
}

fn general_name(name: &GeneralName) -> Option<Owned<sys::GENERAL_NAME>> {
    let (kind, tag, value) = match name {
        GeneralName::Dns(value) => (sys::GEN_DNS, sys::V_ASN1_IA5STRING, value),
        GeneralName::Ip(value) => (sys::GEN_IPADD, sys::V_ASN1_OCTET_STRING, value),
        _ => return None,
    };
    // SAFETY: the length is that of the value, which is copied. The name takes the string.
    unsafe {
        let string = Owned::new(sys::ASN1_STRING_type_new(tag), sys::ASN1_STRING_free)?;
        succeeded(sys::ASN1_STRING_set(string.as_ptr(), value.as_ptr().cast(), value.len().try_into().ok()?))?;
        let name = Owned::new(sys::GENERAL_NAME_new(), sys::GENERAL_NAME_free)?;
        sys::GENERAL_NAME_set0_value(name.as_ptr(), kind, string.into_ptr().cast());
        Some(name)
    }
}

fn name_constraints(constraints: &NameConstraints) -> Option<Owned<sys::NAME_CONSTRAINTS>> {
    // SAFETY: new constraints have no stacks, and own those that they are given. A new subtree owns an empty base,
    // which is replaced.
    unsafe {
        let result = Owned::new(sys::NAME_CONSTRAINTS_new(), sys::NAME_CONSTRAINTS_free)?;
        let fields = &mut *result.as_ptr();
        for (trees, bases) in [
            (&mut fields.permittedSubtrees, &constraints.permitted),
            (&mut fields.excludedSubtrees, &constraints.excluded),
        ] {
            *trees = if bases.is_empty() { null_mut() } else { sys::OPENSSL_sk_new_null().cast() };
            for base in bases {
                let tree = Owned::new(sys::GENERAL_SUBTREE_new(), sys::GENERAL_SUBTREE_free)?;
                sys::GENERAL_NAME_free(std::mem::replace(&mut (*tree.as_ptr()).base, general_name(base)?.into_ptr()));
                push((*trees).cast(), tree)?;
            }
        }
        Some(result)
    }
}

/// # Safety
/// `stack` is null, or a live stack that owns its items, which are of type `T`.
unsafe fn push<T>(stack: *mut sys::OPENSSL_STACK, item: Owned<T>) -> Option<()> {
    // SAFETY: by this function's contract; pushing to a null stack fails.
    (unsafe { sys::OPENSSL_sk_push(stack, item.as_ptr().cast()) } != 0).then(|| _ = item.into_ptr())
}
