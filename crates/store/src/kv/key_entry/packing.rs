//! Packs four numbers into 128 bits, each with as many bits as it needs.
//!
//! Fixed widths would not do. The distance between two revisions of a key usually needs few bits, but some 45 across a
//! revision jump, and a key's version can need many too.

/// Each number but the first follows its width, in this many bits.
const WIDTH_BITS: u32 = 6;

/// `None` if a number is negative, or if together they need more than 110 bits.
#[inline]
pub(super) fn pack([first, rest @ ..]: [i64; 4]) -> Option<u128> {
    rest.into_iter().try_fold(u128::try_from(first).ok()?, |packed, number| {
        let number = u128::try_from(number).ok()?;
        let width = u128::BITS - number.leading_zeros();
        let fits = packed.leading_zeros() >= width + WIDTH_BITS;
        fits.then(|| (packed << width | number) << WIDTH_BITS | u128::from(width))
    })
}

pub(super) fn unpack(mut packed: u128) -> [i64; 4] {
    let mut take = |bits: u32| {
        let taken = packed & ((1 << bits) - 1);
        packed >>= bits;
        taken as i64
    };
    let [fourth, third, second] = [(); 3].map(|()| {
        let width = take(WIDTH_BITS);
        take(width as u32)
    });
    [packed as i64, second, third, fourth]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn numbers_come_back_if_they_fit(numbers: [u64; 4], shifts in prop::array::uniform4(1..=64u32)) {
            let numbers: [i64; 4] = std::array::from_fn(|at| numbers[at].checked_shr(shifts[at]).unwrap_or(0) as i64);
            let bits: u32 = numbers.iter().map(|number| i64::BITS - number.leading_zeros()).sum();
            match pack(numbers) {
                Some(packed) => prop_assert_eq!(unpack(packed), numbers),
                None => prop_assert!(bits > 110),
            }
        }
    }
}
