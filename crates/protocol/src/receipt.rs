//! Reads the fields of a receipt handle, which are separated by spaces.
//!
//! Every ack has a handle, and splitting it before parsing its numbers takes twice as long as this.

/// The digits of the largest offset. No number of that length overflows a `u64`.
const DIGITS_MAX: usize = 19;

/// The fields of a handle that have not been read yet.
#[derive(Debug)]
pub struct HandleFields<'a>(pub &'a str);

impl<'a> HandleFields<'a> {
    /// The next field, or `None` at the end.
    #[inline]
    pub fn word(&mut self) -> Option<&'a str> {
        let text = Some(self.0).filter(|text| !text.is_empty())?;
        let (word, rest) = text.split_at(text.bytes().position(|byte| byte == b' ').unwrap_or(text.len()));
        self.0 = rest.strip_prefix(' ').unwrap_or_default();
        Some(word)
    }

    /// The next field, or `None` unless it is a decimal number that fits the type.
    #[inline(always)]
    pub fn number<T: TryFrom<i64>>(&mut self) -> Option<T> {
        let (sign, text) = self.0.strip_prefix('-').map_or((1, self.0), |digits| (-1, digits));
        let (mut value, mut count) = (0_u64, 0);
        for digit in text.bytes().map(|byte| byte.wrapping_sub(b'0')).take_while(|digit| *digit < 10) {
            (value, count) = (value.wrapping_mul(10).wrapping_add(digit.into()), count + 1);
        }
        self.0 = match text.as_bytes().get(count) {
            Some(b' ') => &text[count + 1..],
            Some(_) => return None,
            None => "",
        };
        let value = i64::try_from(value).ok().filter(|_| (1..=DIGITS_MAX).contains(&count))?;
        T::try_from(sign * value).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_by_the_standard_library() {
        let large = ["9223372036854775807", "9223372036854775808", "18446744073709551617", "-9223372036854775807"];
        for text in ["", "-", "--1", "0", "-1", "007", "1x", "1é", "é", "4294967296"].into_iter().chain(large) {
            assert_eq!(HandleFields(text).number::<i64>(), text.parse().ok(), "{text}");
            assert_eq!(HandleFields(&format!("{text} 5")).number::<i32>(), text.parse().ok(), "{text}");
        }
    }

    #[test]
    fn words_and_numbers_alternate_up_to_the_end() {
        let mut fields = HandleFields("é 12  last");
        assert_eq!((fields.word(), fields.number(), fields.word()), (Some("é"), Some(12), Some("")));
        assert_eq!((fields.word(), fields.word()), (Some("last"), None));
    }
}
