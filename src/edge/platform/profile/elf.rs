//! Reads what a profile needs from the ELF files of the program and its libraries: symbols and unwind tables.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Larger sections are skipped, which loses some symbols.
const SECTION_BYTES_MAX: u64 = 256 << 20;

/// An ELF section. Its address does not include the load bias.
pub(super) struct ElfSection {
    name: Vec<u8>,
    kind: u32,
    pub address: u64,
    offset: u64,
    size: u64,
    /// The index of a related section. For a symbol table, that is its string table.
    link: u32,
}

/// A 64-bit ELF file.
pub(super) struct ElfFile {
    file: File,
    sections: Vec<ElfSection>,
    /// The file offset, file size and virtual address of each `PT_LOAD` segment.
    segments: Vec<(u64, u64, u64)>,
}

/// The location of the program or section header table, from the ELF header.
struct HeaderTable {
    offset: u64,
    entry_bytes: usize,
    entries: usize,
}

impl ElfFile {
    /// Reads the header tables, or returns `None` if the file has another format.
    pub(crate) fn open(path: &Path) -> Option<ElfFile> {
        let file = File::open(path).ok()?;
        let head = read(&file, 0, 64)?;
        // 64-bit, little-endian.
        if head[..6] != *b"\x7fELF\x02\x01" {
            return None;
        }
        let table = |offset: usize, numbers: usize| {
            Some(HeaderTable {
                offset: le_u64_at(&head, offset)?,
                entry_bytes: le_u16_at(&head, numbers)?.into(),
                entries: le_u16_at(&head, numbers + 2)?.into(),
            })
        };
        // The numbers here and below are field offsets in `Elf64_Ehdr`, `Elf64_Phdr` and `Elf64_Shdr` (see elf(5)).
        let (segments, sections) = (table(32, 54)?, table(40, 58)?);
        let entries = |table: HeaderTable| {
            let bytes = read(&file, table.offset, (table.entry_bytes * table.entries) as u64)?;
            Some(bytes.chunks_exact(table.entry_bytes.max(1)).map(<[u8]>::to_vec).collect::<Vec<_>>())
        };
        const MAPPED: u32 = 1;
        let segments = entries(segments)?.into_iter().filter(|entry| le_u32_at(entry, 0) == Some(MAPPED));
        let segments = segments.filter_map(|entry| {
            Some((le_u64_at(&entry, 8)?, le_u64_at(&entry, 32)?, le_u64_at(&entry, 16)?))
        });
        let segments = segments.collect();
        let sections: Option<Vec<(u32, ElfSection)>> = entries(sections)?
            .iter()
            .map(|entry| {
                let section = ElfSection {
                    name: Vec::new(),
                    kind: le_u32_at(entry, 4)?,
                    address: le_u64_at(entry, 16)?,
                    offset: le_u64_at(entry, 24)?,
                    size: le_u64_at(entry, 32)?,
                    link: le_u32_at(entry, 40)?,
                };
                Some((le_u32_at(entry, 0)?, section))
            })
            .collect();
        let sections = sections?;
        let names = &sections.get(usize::from(le_u16_at(&head, 62)?))?.1;
        let names = read(&file, names.offset, names.size)?;
        let named = |(name, section): (u32, ElfSection)| ElfSection {
            name: c_string_at(&names, name).to_vec(),
            ..section
        };
        let sections = sections.into_iter().map(named).collect();
        Some(ElfFile { file, sections, segments })
    }

    /// The load bias (run-time address minus ELF address), given that the file offset `position` is mapped at the
    /// address `start`. `None` if no segment has that offset.
    pub(crate) fn bias(&self, position: u64, start: u64) -> Option<u64> {
        let holds = |(offset, size, _): &&(u64, u64, u64)| {
            // Segments are mapped in whole pages, so the mapping may begin before its segment.
            position < offset + size && position + (64 << 10) > *offset
        };
        let (offset, _, address) = self.segments.iter().rfind(holds)?;
        Some(start.wrapping_sub(address.wrapping_add(position).wrapping_sub(*offset)))
    }

    /// The header and the content of the section with this name, or `None` if it is missing, too large or unreadable.
    pub(crate) fn section(&self, name: &str) -> Option<(&ElfSection, Vec<u8>)> {
        let section = self.sections.iter().find(|section| section.name == name.as_bytes())?;
        Some((section, self.content(section)?))
    }

    fn content(&self, section: &ElfSection) -> Option<Vec<u8>> {
        read(&self.file, section.offset, section.size)
    }

    /// The function symbols. A stripped file still has its dynamic symbols.
    pub(crate) fn functions(&self) -> FunctionSymbols {
        const ALL: u32 = 2;
        const SHARED: u32 = 11;
        let found = [ALL, SHARED].into_iter().find_map(|kind| {
            let table = self.sections.iter().find(|section| section.kind == kind)?;
            let names = self.sections.get(usize::try_from(table.link).ok()?)?;
            Some((self.content(table)?, self.content(names)?))
        });
        let (table, names) = found.unwrap_or_default();
        const FUNCTION: u8 = 2;
        // An `Elf64_Sym` has 24 bytes: the name at 0, the type in the low bits at 4, the address at 8 and the size
        // at 16.
        let symbols = table.as_chunks::<24>().0.iter().filter(|symbol| symbol[4] & 0xf == FUNCTION);
        let mut all: Vec<(u64, u64, u32)> = symbols
            .filter_map(|symbol| Some((le_u64_at(symbol, 8)?, le_u64_at(symbol, 16)?, le_u32_at(symbol, 0)?)))
            .collect();
        all.sort_unstable();
        FunctionSymbols { all, names }
    }
}

impl ElfSection {
    /// The addresses of the section.
    pub(crate) fn addresses(&self) -> std::ops::Range<u64> {
        self.address..self.address.saturating_add(self.size)
    }
}

/// The function symbols of a file.
pub(super) struct FunctionSymbols {
    /// Address, size and name offset, sorted.
    all: Vec<(u64, u64, u32)>,
    names: Vec<u8>,
}

impl FunctionSymbols {
    /// The mangled name of the function that contains this address.
    pub(crate) fn name(&self, address: u64) -> Option<&[u8]> {
        let next = self.all.partition_point(|(begin, _, _)| *begin <= address);
        let (begin, size, name) = self.all.get(next.checked_sub(1)?)?;
        // Functions in assembly may have no size.
        (*size == 0 || address - begin < *size).then(|| c_string_at(&self.names, *name))
    }
}

/// Reads `size` bytes at `offset`. Returns `None` if that fails, or if `size` exceeds [`SECTION_BYTES_MAX`].
fn read(file: &File, offset: u64, size: u64) -> Option<Vec<u8>> {
    if size > SECTION_BYTES_MAX {
        return None;
    }
    let mut bytes = vec![0; usize::try_from(size).ok()?];
    file.read_exact_at(&mut bytes, offset).ok()?;
    Some(bytes)
}

fn array_at<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn le_u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    array_at(bytes, at).map(u16::from_le_bytes)
}

fn le_u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    array_at(bytes, at).map(u32::from_le_bytes)
}

fn le_u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    array_at(bytes, at).map(u64::from_le_bytes)
}

/// The NUL-terminated string at this offset.
fn c_string_at(texts: &[u8], at: u32) -> &[u8] {
    let rest = usize::try_from(at).ok().and_then(|at| texts.get(at..)).unwrap_or_default();
    rest.split(|byte| *byte == 0).next().unwrap_or_default()
}
