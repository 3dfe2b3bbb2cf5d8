//! Simulates the effect of a power cut on unsynced changes.
//!
//! Why it exists: drives reorder writes, so any subset of the unsynced sectors may survive. A log
//! that is tested only with lost suffixes may be correct by chance. Promises: the same seed leaves
//! the same bytes.

/// Size of the unit that a power cut never tears.
pub(super) const SECTOR_BYTES: usize = 512;

#[derive(Default)]
pub(super) struct UnsyncedFile {
    pub(super) seen: Vec<u8>,
    pub(super) durable: Vec<u8>,
    pub(super) unsynced: Vec<Change>,
}

pub(super) enum Change {
    Write(usize, Vec<u8>),
    Length(usize),
}

/// Which of a sequence of unsynced changes survive a power cut.
pub(super) enum Loss {
    /// The given number of changes from the start.
    Prefix(usize),
    /// Each change with this probability in percent.
    Scattered(u8),
}

impl Loss {
    pub(super) fn by(rng: &mut fastrand::Rng, changes: usize) -> Self {
        match rng.u8(0..4) {
            0 => Self::Prefix(0),
            1 => Self::Prefix(rng.usize(0..=changes)),
            2 => Self::Scattered(50),
            _ => Self::Scattered(rng.u8(5..=100)),
        }
    }

    pub(super) fn keeps(&self, at: usize, rng: &mut fastrand::Rng) -> bool {
        match self {
            Self::Prefix(kept) => at < *kept,
            Self::Scattered(percent) => rng.u8(0..100) < *percent,
        }
    }
}

impl Change {
    pub(super) fn run(&self, image: &mut Vec<u8>) {
        match self {
            Self::Write(offset, bytes) => put(image, *offset, bytes),
            Self::Length(len) => resize(image, *len),
        }
    }

    /// Splits the change into pieces that a power cut never tears.
    fn pieces(self) -> Vec<Self> {
        let Self::Write(offset, bytes) = self else { return vec![self] };
        let mut pieces = Vec::new();
        let (mut at, mut rest) = (offset, bytes.as_slice());
        while !rest.is_empty() {
            // Sectors are counted from the start of the file, so the first piece may be shorter.
            let len = (SECTOR_BYTES - at % SECTOR_BYTES).min(rest.len());
            let (piece, after) = rest.split_at(len);
            pieces.push(Self::Write(at, piece.to_vec()));
            (at, rest) = (at + len, after);
        }
        pieces
    }
}

/// Truncates an image or appends zeros. Without optimization, `Vec::resize` would append them one by one.
fn resize(image: &mut Vec<u8>, len: usize) {
    image.truncate(len);
    image.extend_from_slice(&vec![0; len - image.len()]);
}

fn put(image: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if image.len() < end {
        resize(image, end);
    }
    if let Some(target) = image.get_mut(offset..end) {
        target.copy_from_slice(bytes);
    }
}

impl UnsyncedFile {
    pub(super) fn lose(&mut self, rng: &mut fastrand::Rng) {
        let changes = std::mem::take(&mut self.unsynced);
        let pieces: Vec<Change> = changes.into_iter().flat_map(Change::pieces).collect();
        let loss = Loss::by(rng, pieces.len());
        for (at, piece) in pieces.into_iter().enumerate() {
            if loss.keeps(at, rng) {
                piece.run(&mut self.durable);
            }
        }
        self.seen = self.durable.clone();
    }
}
