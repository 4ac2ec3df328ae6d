//! Names of functions by address, from the symbol tables of the program and its libraries.

use std::collections::BTreeMap;
use std::fs::File;

use object::{Object, ObjectSegment, ObjectSymbol, ReadCache, SegmentFlags, SymbolKind};

/// An executable part of a file in this process's memory.
pub struct Mapping {
    pub start: u64,
    pub end: u64,
    pub offset: u64,
    pub path: String,
}

/// The symbols of this process. Files are read when they are needed.
pub struct Symbols {
    mappings: Vec<Mapping>,
    /// By path: function names with their first address and length, as in memory.
    files: BTreeMap<String, Vec<(u64, u64, String)>>,
}

impl Symbols {
    pub fn of_this_process() -> Symbols {
        let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
        Symbols { mappings: maps.lines().filter_map(parse_mapping).collect(), files: BTreeMap::new() }
    }

    pub fn mappings(&self) -> &[Mapping] {
        &self.mappings
    }

    /// The symbol of the function at an address. If the file has none, its name in brackets.
    pub fn symbol(&mut self, address: u64) -> Option<String> {
        let mapping = self.mappings.iter().find(|mapping| (mapping.start..mapping.end).contains(&address))?;
        let functions =
            self.files.entry(mapping.path.clone()).or_insert_with(|| functions(mapping).unwrap_or_default());
        let after = functions.partition_point(|(start, ..)| *start <= address);
        let found = after.checked_sub(1).map(|index| &functions[index]);
        match found {
            // Functions in assembly may have no length.
            Some((start, length, name)) if *length == 0 || address - start < *length => Some(name.clone()),
            _ => Some(format!("[{}]", mapping.path.rsplit('/').next().unwrap_or_default())),
        }
    }
}

/// Parses a line such as `55d0-55e0 r-xp 00001000 08:01 42   /usr/bin/kvorum`. `None` if it is not executable.
fn parse_mapping(line: &str) -> Option<Mapping> {
    let mut words = line.split_ascii_whitespace();
    let (start, end) = words.next()?.split_once('-')?;
    if !words.next()?.contains('x') {
        return None;
    }
    let number = |text| u64::from_str_radix(text, 16).ok();
    let offset = number(words.next()?)?;
    let path = words.skip(2).collect::<Vec<_>>().join(" ");
    Some(Mapping { start: number(start)?, end: number(end)?, offset, path })
}

/// The functions of a file, in the order of their addresses in memory. `None` if the file cannot be read.
fn functions(mapping: &Mapping) -> Option<Vec<(u64, u64, String)>> {
    // This link works even if the program was replaced by an upgrade.
    let is_program = std::env::current_exe().is_ok_and(|program| mapping.path.starts_with(&*program.to_string_lossy()));
    let path = if is_program { "/proc/self/exe" } else { &mapping.path };
    let cache = ReadCache::new(File::open(path).ok()?);
    let file = object::File::parse(&cache).ok()?;
    // Where the file's addresses are in memory.
    let segment = file.segments().find(|segment| {
        let (offset, length) = segment.file_range();
        // Neighbours may share a page.
        let is_executable =
            matches!(segment.flags(), SegmentFlags::Elf { p_flags, .. } if p_flags.contains(object::elf::PF_X));
        is_executable && mapping.offset >= offset & !0xfff && mapping.offset < offset.saturating_add(length)
    })?;
    let address_in_file = segment.address().wrapping_add(mapping.offset).wrapping_sub(segment.file_range().0);
    let shift = mapping.start.wrapping_sub(address_in_file);
    let function = |symbol: object::Symbol<'_, '_, &ReadCache<File>>| {
        let name = symbol.name().ok().filter(|name| !name.is_empty() && symbol.kind() == SymbolKind::Text)?;
        (symbol.address() != 0).then(|| (symbol.address().wrapping_add(shift), symbol.size(), name.to_owned()))
    };
    let mut functions: Vec<_> = file.symbols().chain(file.dynamic_symbols()).filter_map(function).collect();
    functions.sort();
    functions.dedup_by_key(|(address, ..)| *address);
    Some(functions)
}

/// The readable name, without the hash that the compiler adds.
pub fn readable(symbol: &str) -> String {
    format!("{:#}", rustc_demangle::demangle(symbol))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[inline(never)]
    fn a_function_to_find() {}

    #[test]
    fn functions_of_this_program_have_names() {
        let mut symbols = Symbols::of_this_process();
        let symbol = symbols.symbol(a_function_to_find as *const () as u64).expect("a mapped address");
        assert!(readable(&symbol).ends_with("symbols::tests::a_function_to_find"), "{symbol}");
        let system_call = symbols.symbol(libc::getpid as *const () as u64).expect("a mapped address");
        assert!(system_call.contains("getpid"), "{system_call}");
        assert_eq!(symbols.symbol(1), None);
    }

    #[test]
    fn lines_of_maps() {
        let mapping = parse_mapping("55d0-55e0 r-xp 00001000 08:01 42   /opt/a b").expect("executable");
        assert_eq!((mapping.start, mapping.end, mapping.offset, &*mapping.path), (0x55d0, 0x55e0, 0x1000, "/opt/a b"));
        assert!(parse_mapping("55d0-55e0 rw-p 00001000 08:01 42 /opt/a").is_none());
        assert!(parse_mapping("nonsense").is_none());
    }
}
