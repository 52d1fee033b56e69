//! Unwinds the samples, and counts identical stacks.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use framehop::{
    CacheNative, ExplicitModuleSectionInfo, FrameAddress, Module, UnwindRegsNative, UnwinderNative,
};

use super::elf::{ElfFile, FunctionSymbols};
use super::sampler::TakenSample;

/// The most frames that are kept of a stack, innermost first.
const FRAMES_MAX: usize = 256;

/// The program or one of its libraries.
pub(super) struct CodeObject {
    /// The addresses of its executable mapping.
    pub addresses: Range<u64>,
    /// The file offset of that mapping.
    pub position: u64,
    pub path: String,
    bias: u64,
    functions: FunctionSymbols,
}

impl CodeObject {
    /// The mangled name of the function that contains this address.
    pub(crate) fn symbol(&self, address: u64) -> Option<&[u8]> {
        self.functions.name(address.wrapping_sub(self.bias))
    }
}

/// The stacks of a profile.
pub(super) struct ProfileStacks {
    pub code: Vec<CodeObject>,
    unwinder: UnwinderNative<Vec<u8>>,
    cache: CacheNative,
    /// The names of the threads.
    pub threads: BTreeMap<i32, String>,
    /// The sample count for each thread and stack. A stack lists instruction addresses, innermost first.
    pub counts: HashMap<(i32, Vec<u64>), u64>,
}

impl ProfileStacks {
    /// Creates an empty profile, and loads the symbols and unwind tables of the program and its libraries.
    pub(crate) fn new() -> ProfileStacks {
        let mut stacks = ProfileStacks {
            code: Vec::new(),
            unwinder: UnwinderNative::new(),
            cache: CacheNative::new(),
            threads: BTreeMap::new(),
            counts: HashMap::new(),
        };
        for line in fs::read_to_string("/proc/self/maps").unwrap_or_default().lines() {
            stacks.add_code(line);
        }
        stacks
    }

    /// Loads the symbols and unwind tables of the file in one line of `/proc/self/maps`. Returns `None` if it skips
    /// the line, because the mapping is not executable or the file is deleted or unreadable.
    fn add_code(&mut self, line: &str) -> Option<()> {
        let mut words = line.splitn(6, ' ').filter(|word| !word.is_empty());
        let (addresses, access, position) = (words.next()?, words.next()?, words.next()?);
        let path = words.nth(2)?.trim_start();
        if !access.contains('x') || !path.starts_with('/') {
            return None;
        }
        let number = |digits: &str| u64::from_str_radix(digits, 16).ok();
        let (start, end) = addresses.split_once('-')?;
        let (addresses, position) = (number(start)?..number(end)?, number(position)?);
        // The program may have been replaced by another version.
        let own = Path::new("/proc/self/exe");
        let is_own = fs::read_link(own).is_ok_and(|program| program == Path::new(path));
        let elf = ElfFile::open(&if is_own { own.to_owned() } else { PathBuf::from(path) })?;
        let bias = elf.bias(position, addresses.start)?;
        let (table, frames) = (elf.section(".eh_frame_hdr"), elf.section(".eh_frame"));
        let text = elf.section(".text");
        let sections = ExplicitModuleSectionInfo {
            text_svma: text.as_ref().map(|(section, _)| section.addresses()),
            eh_frame_svma: frames.as_ref().map(|(section, _)| section.addresses()),
            eh_frame_hdr_svma: table.as_ref().map(|(section, _)| section.addresses()),
            eh_frame: frames.map(|(_, content)| content),
            eh_frame_hdr: table.map(|(_, content)| content),
            text: text.map(|(_, content)| content),
            ..ExplicitModuleSectionInfo::default()
        };
        self.unwinder.add_module(Module::new(path.to_owned(), addresses.clone(), bias, sections));
        self.code.push(CodeObject {
            addresses,
            position,
            path: path.to_owned(),
            bias,
            functions: elf.functions(),
        });
        Some(())
    }

    /// Unwinds a sample's stack, counts it, and records the thread's name.
    pub(crate) fn add(&mut self, sample: &TakenSample) {
        self.threads.entry(sample.thread).or_insert_with(|| {
            let name =
                fs::read_to_string(format!("/proc/self/task/{}/comm", sample.thread)).unwrap_or_default();
            name.trim_end().to_owned()
        });
        let mut read_stack = |address: u64| {
            let at = address.checked_sub(sample.sp).and_then(|at| usize::try_from(at).ok()).ok_or(())?;
            let bytes = sample.stack.get(at..).and_then(|rest| rest.first_chunk()).ok_or(())?;
            Ok(u64::from_ne_bytes(*bytes))
        };
        let mut frames =
            self.unwinder.iter_frames(sample.pc, registers(sample), &mut self.cache, &mut read_stack);
        let mut stack = Vec::new();
        // An error means that the rest of the stack was not copied.
        while let Ok(Some(frame)) = frames.next() {
            // The address after a call may belong to the next function.
            stack.push(match frame {
                FrameAddress::InstructionPointer(address) => address,
                FrameAddress::ReturnAddress(address) => address.get() - 1,
            });
            if stack.len() == FRAMES_MAX {
                break;
            }
        }
        *self.counts.entry((sample.thread, stack)).or_default() += 1;
    }
}

#[cfg(target_arch = "x86_64")]
fn registers(sample: &TakenSample) -> UnwindRegsNative {
    UnwindRegsNative::new(sample.pc, sample.sp, sample.fp)
}

#[cfg(target_arch = "aarch64")]
fn registers(sample: &TakenSample) -> UnwindRegsNative {
    // Pointer authentication stores a signature in the upper bits of return addresses. Linux uses addresses wider
    // than 48 bits only on request.
    let mask = framehop::aarch64::PtrAuthMask((1 << 48) - 1);
    UnwindRegsNative::new_with_ptr_auth_mask(mask, sample.lr, sample.sp, sample.fp)
}

#[cfg(all(test, target_arch = "aarch64"))]
mod tests {
    use super::*;

    #[test]
    fn a_return_address_loses_its_signature() {
        let sample = TakenSample { lr: 0x005a_ffff_1234_5678, ..TakenSample::default() };
        assert_eq!(registers(&sample).lr(), 0xffff_1234_5678);
    }
}
