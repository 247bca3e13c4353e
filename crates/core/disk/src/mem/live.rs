//! The bytes of one file, as readers see them.
//!
//! They lie in pages that copies of the file share until one of them writes. A file that is mapped also has its bytes in
//! a file of the kernel, because only that can be mapped.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use super::content::SECTOR;
use crate::map;

const PAGE: usize = 4096;
const SECTOR_LEN: usize = SECTOR as usize;
const ZEROS: [u8; PAGE] = [0; PAGE];

#[derive(Debug, Default)]
pub(super) struct Live {
    /// `None` stands for zeros, as do pages beyond the end.
    pages: Vec<Option<Arc<[u8; PAGE]>>>,
    len: u64,
    mapped: Option<File>,
}

/// The page that holds the offset, and where in it.
fn place(offset: u64) -> (usize, usize) {
    ((offset / PAGE as u64) as usize, (offset % PAGE as u64) as usize)
}

impl Live {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    fn page(&self, page: usize) -> &[u8; PAGE] {
        self.pages.get(page).and_then(Option::as_deref).unwrap_or(&ZEROS)
    }

    /// A whole sector, with zeros beyond the end of the file.
    pub(super) fn sector(&self, sector: u64) -> &[u8] {
        let (page, start) = place(sector * SECTOR);
        &self.page(page)[start..start + SECTOR_LEN]
    }

    /// Fills the buffer as far as the file goes, and returns how far that is.
    pub(super) fn read(&self, buf: &mut [u8], offset: u64) -> usize {
        let there = self.len.saturating_sub(offset).min(buf.len() as u64) as usize;
        let mut done = 0;
        while done < there {
            let (page, start) = place(offset + done as u64);
            let step = (PAGE - start).min(there - done);
            buf[done..done + step].copy_from_slice(&self.page(page)[start..start + step]);
            done += step;
        }
        there
    }

    pub(super) fn write(&mut self, buf: &[u8], offset: u64) -> io::Result<()> {
        let end = offset + buf.len() as u64;
        let pages = end.div_ceil(PAGE as u64) as usize;
        if self.pages.len() < pages {
            self.pages.resize(pages, None);
        }
        let mut done = 0;
        while done < buf.len() {
            let (page, start) = place(offset + done as u64);
            let step = (PAGE - start).min(buf.len() - done);
            let page = self.pages[page].get_or_insert_with(|| Arc::new(ZEROS));
            Arc::make_mut(page)[start..start + step].copy_from_slice(&buf[done..done + step]);
            done += step;
        }
        self.len = self.len.max(end);
        self.mapped.as_ref().map_or(Ok(()), |file| file.write_all_at(buf, offset))
    }

    pub(super) fn set_len(&mut self, len: u64) -> io::Result<()> {
        let (last, kept) = place(len);
        if len < self.len {
            self.pages.truncate(last + usize::from(kept > 0));
            if kept > 0
                && let Some(Some(page)) = self.pages.get_mut(last)
            {
                Arc::make_mut(page)[kept..].fill(0);
            }
        }
        self.len = len;
        self.mapped.as_ref().map_or(Ok(()), |file| file.set_len(len))
    }

    /// The file of the kernel with these bytes, now and later.
    pub(super) fn mapped(&mut self) -> io::Result<&File> {
        let file = match self.mapped.take() {
            Some(file) => file,
            None => {
                let file = map::memory_file()?;
                file.set_len(self.len)?;
                for (nth, page) in self.pages.iter().enumerate() {
                    let start = nth as u64 * PAGE as u64;
                    if let Some(page) = page {
                        file.write_all_at(&page[..(self.len - start).min(PAGE as u64) as usize], start)?;
                    }
                }
                file
            }
        };
        Ok(self.mapped.insert(file))
    }

    /// Another file with the same bytes.
    pub(super) fn copy(&self) -> Live {
        Live { pages: self.pages.clone(), len: self.len, mapped: None }
    }
}
