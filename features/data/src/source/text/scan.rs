//! The first pass over files of text.

use mobula_actors::Fault;
use mobula_tables::{Place, Segment, Segments};
use parking_lot::Mutex;

use super::compression::Content;
use crate::control::{cores, on_all_cores, on_threads};
use crate::error::{DataError, Result};
use crate::limits::PREVIEW_BYTES;
use crate::source::listing::Listing;
use crate::storage::Entry;

/// A smaller file is not worth a second thread.
const SHARED_BYTES_MIN: u64 = 4 << 20;

/// What the pass does for one format.
pub(super) trait Inspector: Sync {
    /// What the start of a file says.
    type Head: Send + Sync;
    /// What one thread has learned about the segments that it has seen.
    type Findings: Default + Send;

    fn open(&self, text: Content) -> Result<(Self::Head, Segments<Content>), Fault>;

    fn inspect(
        &self,
        head: &Self::Head,
        segment: Segment,
        found: &mut Self::Findings,
    ) -> Result<Counted, Fault>;
}

/// What the pass has found in a segment.
#[derive(Clone, Copy, Default)]
pub(super) struct Counted {
    /// Including the bad rows.
    pub(super) rows: u64,
    pub(super) has_bad_rows: bool,
    /// Whether some row has to be changed before it can be converted.
    pub(super) needs_care: bool,
    /// Whether some line of JSON has an integer beyond 64 bits.
    pub(super) has_huge_integers: bool,
}

/// What the pass has found in a file.
pub(super) struct Scanned<H, T> {
    /// None for an empty file.
    pub(super) head: Option<H>,
    pub(super) findings: Vec<T>,
    pub(super) segments: Vec<(Place, Counted)>,
    pub(super) is_packed: bool,
    pub(super) notes: Vec<String>,
}

type Outcome<I> = Scanned<<I as Inspector>::Head, <I as Inspector>::Findings>;

/// Inspects all files on all cores. If only the first rows are wanted, it drops the files that it does not need.
pub(super) fn scan<I: Inspector>(listing: &mut Listing, inspector: &I) -> Result<Vec<Outcome<I>>> {
    let Some(rows) = listing.rows_wanted else {
        let total: u64 = listing.files.iter().map(|file| file.bytes).sum();
        return on_all_cores(&listing.files, |file| {
            let share = (cores() as u64 * file.bytes).div_ceil(total.max(1)) as usize;
            let threads = if file.bytes < SHARED_BYTES_MIN { 1 } else { share };
            Pass { listing, inspector, wanted: None }.over(file, threads)
        });
    };
    let (wanted, mut scanned) = (Mutex::new((rows, PREVIEW_BYTES)), Vec::new());
    for file in &listing.files {
        scanned.push(Pass { listing, inspector, wanted: Some(&wanted) }.over(file, 1)?);
        if *wanted.lock() == (0, 0) {
            break;
        }
    }
    listing.is_partial = wanted.into_inner() == (0, 0);
    listing.files.truncate(scanned.len());
    Ok(scanned)
}

struct Pass<'a, I> {
    listing: &'a Listing,
    inspector: &'a I,
    /// The rows and the bytes that are still needed, unless all are.
    wanted: Option<&'a Mutex<(u64, u64)>>,
}

impl<I: Inspector> Pass<'_, I> {
    fn over(&self, file: &Entry, threads: usize) -> Result<Outcome<I>> {
        let scanned = self.inspect(file, threads);
        self.listing.control.check()?;
        scanned.map_err(|cause| DataError::input(&file.path, cause))
    }

    fn inspect(&self, file: &Entry, threads: usize) -> Result<Outcome<I>, Fault> {
        let mut text = Content::of(self.listing.storage.open(file)?)?;
        let (is_packed, (findings, segments, notes)) = (text.is_packed, Default::default());
        let mut scanned = Scanned { head: None, findings, segments, is_packed, notes };
        if text.is_empty()? {
            return Ok(scanned);
        }
        let (head, segments) = self.inspector.open(text)?;
        // The number of the next segment, until there is an error.
        let source = Mutex::new((Some(0), segments));
        let (results, findings) = (Mutex::new(Vec::new()), Mutex::new(Vec::new()));
        on_threads(threads, &|| {
            let mut found = I::Findings::default();
            while let Some((number, segment)) = self.next(&source) {
                let result = segment.and_then(|segment| self.count(&head, segment, &mut found));
                if result.is_err() {
                    source.lock().0 = None;
                }
                results.lock().push((number, result));
            }
            findings.lock().push(found);
        });
        let mut results = results.into_inner();
        results.sort_by_key(|(number, _)| *number);
        scanned.segments =
            results.into_iter().map(|(_, result)| result).collect::<Result<_, _>>()?;
        if source.lock().1.has_guessed_encoding() {
            let note = "it is read as Windows-1252, since this work was begun with that guess";
            scanned.notes.push(note.into());
        }
        Ok(Scanned { head: Some(head), findings: findings.into_inner(), ..scanned })
    }

    fn next(
        &self,
        source: &Mutex<(Option<usize>, Segments<Content>)>,
    ) -> Option<(usize, Result<Segment, Fault>)> {
        if self.listing.control.check().is_err()
            || self.wanted.is_some_and(|it| *it.lock() == (0, 0))
        {
            return None;
        }
        let (next, segments) = &mut *source.lock();
        let number = (*next)?;
        *next = Some(number + 1);
        Some((number, segments.next_segment().map_err(Fault::from).transpose()?))
    }

    fn count(
        &self,
        head: &I::Head,
        segment: Segment,
        found: &mut I::Findings,
    ) -> Result<(Place, Counted), Fault> {
        let place = segment.place.clone();
        let counted = self.inspector.inspect(head, segment, found)?;
        if let Some(mut wanted) = self.wanted.map(Mutex::lock) {
            *wanted =
                (wanted.0.saturating_sub(counted.rows), wanted.1.saturating_sub(place.bytes()));
        }
        Ok((place, counted))
    }
}
