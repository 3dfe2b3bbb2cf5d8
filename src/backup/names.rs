//! The exact names of the objects in a location. Anything else there belongs to somebody else.
//!
//! ```text
//!   backups/ID-HASH.json       ID is 2026-12-24T061504.123Z-00ff, HASH has 16 hex digits
//!   points/ID/TIME-HASH.json   TIME has 15 digits
//!   chunks/3f/3f9a…            64 hex digits
//!   locks/KIND-NUMBER          NUMBER has 16 hex digits; only in a bucket
//! ```

use object_store::path::Path;

use super::id::time_of;

pub(super) const BACKUPS: &str = "backups";
pub(super) const CHUNKS: &str = "chunks";
pub(super) const POINTS: &str = "points";
pub(super) const LOCKS: &str = "locks";

/// Returns whether backups write an object with this name, which begins at the top of the location.
pub(super) fn is_object(name: &str) -> bool {
    match name.split('/').collect::<Vec<_>>()[..] {
        [BACKUPS, file] => record_stem(file).is_some_and(is_id),
        [POINTS, id, file] => {
            is_id(id) && record_stem(file).is_some_and(|time| has_form(time, "999999999999999"))
        }
        [CHUNKS, folder, file] => is_hex(folder, 2) && is_hex(file, 64) && file.starts_with(folder),
        [LOCKS, file] => file
            .split_once('-')
            .is_some_and(|(kind, number)| matches!(kind, "add" | "remove") && is_hex(number, 16)),
        _ => false,
    }
}

/// Returns whether such objects can be in or below the folder with this name.
pub(super) fn is_folder(name: &str) -> bool {
    match name.split('/').collect::<Vec<_>>()[..] {
        [BACKUPS | CHUNKS | POINTS | LOCKS] => true,
        [POINTS, id] => is_id(id),
        [CHUNKS, folder] => is_hex(folder, 2),
        _ => false,
    }
}

/// Returns the id of the backup to which a manifest or a point belongs.
pub(super) fn backup_id(name: &Path) -> Option<&str> {
    match name.as_ref().split('/').collect::<Vec<_>>()[..] {
        [BACKUPS, file] => record_stem(file),
        [POINTS, id, _] => Some(id),
        _ => None,
    }
}

/// Returns the time of a restore point, in milliseconds since 1970.
pub(super) fn point_time_ms(name: &Path) -> Option<u64> {
    record_stem(name.filename()?)?.parse().ok()
}

/// Returns what comes before the hash in the file name of a manifest or a point.
fn record_stem(file: &str) -> Option<&str> {
    let (stem, hash) = file.strip_suffix(".json")?.rsplit_once('-')?;
    is_hex(hash, 16).then_some(stem)
}

fn is_id(text: &str) -> bool {
    // The first backups had no milliseconds in their ids.
    let forms = ["9999-99-99T999999.999Z-ffff", "9999-99-99T999999Z-ffff"];
    forms.iter().any(|form| has_form(text, form)) && time_of(text).is_some()
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(is_hex_digit)
}

fn is_hex_digit(byte: u8) -> bool {
    matches!(byte, b'0'..=b'9' | b'a'..=b'f')
}

/// Compares a text with a form, in which `9` stands for a digit and `f` for a hex digit.
fn has_form(text: &str, form: &str) -> bool {
    let fits = |(byte, wanted): (u8, u8)| match wanted {
        b'9' => byte.is_ascii_digit(),
        b'f' => is_hex_digit(byte),
        _ => byte == wanted,
    };
    text.len() == form.len() && text.bytes().zip(form.bytes()).all(fits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_names_at_their_depth_are_objects() {
        let (id, hash, chunk) = ("2026-12-24T061504.123Z-00ff", "0a".repeat(8), "3f".repeat(32));
        for own in [
            format!("backups/{id}-{hash}.json"),
            format!("backups/2026-12-24T061504Z-00ff-{hash}.json"),
            format!("points/{id}/001798092904500-{hash}.json"),
            format!("chunks/3f/{chunk}"),
            format!("locks/add-{hash}"),
        ] {
            assert!(is_object(&own), "{own}");
            let (top, rest) = own.split_once('/').unwrap();
            for foreign in [
                format!("{own}.bak"),
                format!("{own}#1"),
                format!("{own}/x"),
                format!("{top}/orders/{own}"),
                format!("{top}/{top}/{rest}"),
                format!("{top}/{}", rest.to_uppercase()),
                rest.to_owned(),
            ] {
                assert!(!is_object(&foreign), "{foreign}");
            }
        }
        for foreign in [
            "backups/2024-01-01-users.json".to_owned(),
            format!("backups/2026-13-24T061504.123Z-00ff-{hash}.json"),
            format!("points/survey/001798092904500-{hash}.json"),
            format!("points/{id}/1-{hash}.json"),
            format!("chunks/40/{chunk}"),
            format!("chunks/{chunk}"),
            "locks/address-book".to_owned(),
        ] {
            assert!(!is_object(&foreign), "{foreign}");
        }
    }
}
