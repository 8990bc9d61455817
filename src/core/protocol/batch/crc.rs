//! CRC-32C, the checksum of record batches.

/// The Castagnoli polynomial, with the coefficient of x^0 in the highest bit.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// `SHIFTS[place][digit]` is x^(8 * digit * 256^place), modulo the polynomial.
static SHIFTS: [[u32; 256]; 4] = {
    let mut shifts = [[1 << 31; 256]; 4];
    let mut step = 1 << (31 - 8);
    let mut place = 0;
    while place < 4 {
        let mut digit = 1;
        while digit < 256 {
            shifts[place][digit] = multiply(shifts[place][digit - 1], step);
            digit += 1;
        }
        step = multiply(shifts[place][255], step);
        place += 1;
    }
    shifts
};

pub(super) fn checksum(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// What the CRC of a prefix contributes to the CRC of the whole, if `bytes` follow the prefix.
///
/// The CRC is linear: `checksum(a ++ b) == shift(checksum(a), b.len()) ^ checksum(b)`.
pub(super) fn shift(crc: u32, bytes: usize) -> u32 {
    // A batch is smaller than 2 GiB.
    let digits = (bytes as u32).to_le_bytes().into_iter().zip(&SHIFTS);
    digits
        .filter(|(digit, _)| *digit != 0)
        .fold(crc, |crc, (digit, shifts)| multiply(crc, shifts[usize::from(digit)]))
}

/// The product of two polynomials, modulo [`POLYNOMIAL`].
const fn multiply(left: u32, mut right: u32) -> u32 {
    let (mut product, mut bit) = (0, 32);
    while bit > 0 {
        bit -= 1;
        product ^= right & (left >> bit & 1).wrapping_neg();
        right = (right >> 1) ^ (POLYNOMIAL & (right & 1).wrapping_neg());
    }
    product
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_checksum_matches_another_implementation_at_every_length_and_alignment() {
        assert_eq!(checksum(b"123456789"), 0xe306_9283);
        let bytes: Vec<u8> = (0..=250).cycle().take(70_000).collect();
        for length in (0..1_100).chain([4_096, 65_537]) {
            let part = &bytes[length % 67..][..length];
            assert_eq!(checksum(part), crc32c::crc32c(part), "{length}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn a_shift_matches_the_general_combination(crc: u32, bytes: u32, smaller in 1..32) {
            let bytes = (bytes >> smaller) as usize;
            prop_assert_eq!(shift(crc, bytes), crc32c::crc32c_combine(crc, 0, bytes));
        }
    }
}
