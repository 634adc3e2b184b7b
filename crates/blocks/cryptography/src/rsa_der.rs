//! DER encoding of RSA keys as PKCS #8 and X.509, the only forms that the library reads, from their integers or from PKCS
//! #1.

/// The algorithm `rsaEncryption`, without parameters.
const RSA: &[u8] =
    &[0x30, 0x0d, 0x06, 0x09, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01, 0x05, 0x00];

/// A DER sequence of big-endian unsigned integers, the form of keys in PKCS #1.
pub(crate) fn numbers<'a>(numbers: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let integers = numbers.into_iter().map(|number| {
        let zeros = number.iter().take_while(|byte| **byte == 0).count();
        let digits = &number[zeros..];
        // The first bit is the sign.
        let is_negative = digits.first().is_none_or(|first| first & 0x80 != 0);
        let sign: &[u8] = if is_negative { &[0] } else { &[] };
        element(0x02, &[sign, digits])
    });
    element(0x30, &[&integers.collect::<Vec<_>>().concat()])
}

/// Converts a private key from PKCS #1 to PKCS #8.
pub(crate) fn private(pkcs1: &[u8]) -> Vec<u8> {
    element(0x30, &[&element(0x02, &[&[0]]), RSA, &element(0x04, &[pkcs1])])
}

/// Converts a public key from PKCS #1 to X.509.
pub(crate) fn public(pkcs1: &[u8]) -> Vec<u8> {
    element(0x30, &[RSA, &element(0x03, &[&[0], pkcs1])])
}

fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let length = parts.iter().map(|part| part.len()).sum::<usize>();
    let bytes = length.to_be_bytes();
    let bytes = &bytes[bytes.iter().take_while(|byte| **byte == 0).count()..];
    let mut encoded = vec![tag];
    match u8::try_from(length) {
        Ok(short) if short < 0x80 => encoded.push(short),
        _ => {
            encoded.push(0x80 | u8::try_from(bytes.len()).unwrap_or_default());
            encoded.extend(bytes);
        }
    }
    encoded.extend(parts.concat());
    encoded
}
