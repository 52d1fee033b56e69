use super::read::PageError;
use super::*;
use etchd_stdx::prng::Prng;

type Bucket = (Vec<u8>, Vec<(Vec<u8>, Vec<u8>)>);

/// Writes a file in both passes, and takes its bytes in parts of random lengths.
fn write(buckets: &[Bucket], random: &mut Prng) -> Vec<u8> {
    let mut plan = LayoutPlan::default();
    for (name, pairs) in buckets {
        pairs.iter().for_each(|(key, value)| plan.pair(key.len(), value.len()));
        plan.end_bucket(name);
    }
    let layout = plan.finish();
    let mut file = Vec::new();
    let mut writer = BoltWriter::new(layout);
    let mut take = |writer: &mut BoltWriter<&[u8]>| {
        while !writer.is_empty() {
            let (before, bytes_max) = (file.len(), 1 + random.below(70_000) as usize);
            let taken = writer.take(&mut file, bytes_max);
            assert!(taken == file.len() - before && (taken == bytes_max || writer.is_empty()));
        }
    };
    for (name, pairs) in buckets {
        for (key, value) in pairs {
            writer.pair(key, value.as_slice());
            take(&mut writer);
        }
        writer.end_bucket(name);
        take(&mut writer);
    }
    writer.finish();
    assert!(!writer.is_done());
    take(&mut writer);
    assert!(writer.is_done());
    assert_eq!(file.len() as u64, layout.file_bytes());
    file
}

fn read(file: &[u8]) -> Result<Vec<Bucket>, BoltError> {
    let mut buckets = Vec::new();
    for (name, mut pairs) in BoltDatabase::open(file)?.buckets()? {
        let mut found = Vec::new();
        while let Some((key, value)) = pairs.next()? {
            found.push((key.to_vec(), value.to_vec()));
        }
        buckets.push((name.to_vec(), found));
    }
    Ok(buckets)
}

/// Builds `count` pairs with ascending keys; `length` returns the length of each value.
fn pairs(count: u32, mut length: impl FnMut(u32) -> usize) -> Vec<(Vec<u8>, Vec<u8>)> {
    (0..count).map(|n| (n.to_be_bytes().to_vec(), vec![n as u8; length(n)])).collect()
}

#[test]
fn what_is_written_is_read() {
    let mut random = Prng::new(1);
    for (count, bytes) in [(0, 0), (1, 0), (1, 900), (1, 5_000), (5_000, 60), (300, 20_000), (3, 1 << 20)] {
        let buckets = [
            (b"a".to_vec(), pairs(2, |_| 3)),
            (b"key".to_vec(), pairs(count, |_| bytes)),
            (b"z".to_vec(), Vec::new()),
        ];
        assert_eq!(read(&write(&buckets, &mut random)).unwrap(), buckets, "{count} values of {bytes} bytes");
    }
    assert_eq!(read(&write(&[], &mut random)).unwrap(), []);
}

#[test]
fn pairs_and_buckets_of_all_lengths_are_read() {
    for seed in 0..40 {
        let mut random = Prng::new(seed);
        let buckets: Vec<Bucket> = (0..random.below(14))
            .map(|number| {
                let (count, log) = (random.below(400) as u32, random.below(13));
                let mut name = vec![number as u8 + 1];
                name.resize(1 + random.below(2_000) as usize, b'n');
                let mut pairs = pairs(count, |_| random.below(1 << log) as usize);
                for (key, _) in &mut pairs {
                    key.resize(4 + random.below(1 << log) as usize, b'k');
                }
                (name, pairs)
            })
            .collect();
        assert_eq!(read(&write(&buckets, &mut random)).unwrap(), buckets, "seed {seed}");
    }
}

#[test]
fn pairs_are_found_by_key() {
    let mut random = Prng::new(1);
    for (count, bytes) in [(0, 0), (1, 900), (300, 2_500), (20_000, 60)] {
        // Every second key is missing.
        let mut pairs = pairs(2 * count, |_| bytes);
        pairs.retain(|(key, _)| key[3].is_multiple_of(2));
        let file = write(&[(b"key".to_vec(), pairs.clone())], &mut random);
        let begin = || BoltDatabase::open(&file).unwrap().buckets().unwrap().remove(0).1;
        let mut parts = Vec::new();
        for number in (0..=2 * count).step_by(1 + count as usize / 100) {
            let mut found = begin();
            found.seek(&number.to_be_bytes()).unwrap();
            let expected = pairs.get(number.div_ceil(2) as usize);
            let next = found.next().unwrap();
            assert_eq!(next, expected.map(|(key, value)| (&key[..], &value[..])), "{number} of {count}");
            parts.push(found.fraction_read());
            let rest = std::iter::from_fn(|| found.next().unwrap()).count();
            assert_eq!(rest, pairs.len().saturating_sub(number.div_ceil(2) as usize + 1));
        }
        assert!(parts.is_sorted() && parts.last() == Some(&1.0), "{parts:?}");
        let half = parts[parts.len() / 2];
        assert!(count < 300 || (0.45..0.55).contains(&half), "{half}");
    }
}

/// bbolt has to be able to delete pairs from every page.
#[test]
fn no_branch_has_an_only_child() {
    for count in (0..6_000).step_by(997).chain(900..1_100) {
        let mut packer = layout::PagePacker::new();
        let (mut children, mut pages) = (0, 1);
        let mut look = |complete: Vec<layout::PackedPage<usize>>| {
            for page in complete {
                pages += 1;
                if let layout::PackedPage::Branch { children: some, .. } = page {
                    assert!(some.len() >= 2, "{count} pairs");
                    children += some.len();
                }
            }
        };
        for _ in 0..count {
            look(packer.add(|| 500, 500, 1_500));
        }
        look(packer.end_without_inlining().1);
        assert_eq!(children + 2, pages, "each page but the root is a child, {count} pairs");
    }
}

/// The first page of a snapshot from etcd 3.5.1, up to its checksum.
#[test]
fn etcds_own_meta_page_is_understood() {
    let mut file = vec![0; 5 * 4096];
    let hex = "0000000000000000040000000000000\
               0edda0ced02000000001000000000000004000000000000000000000000000000ffffffffffffffff\
               05000000000000001100000000000000f3f573417d5f1376";
    for (at, digits) in hex.as_bytes().chunks(2).enumerate() {
        file[at] = u8::from_str_radix(std::str::from_utf8(digits).unwrap(), 16).unwrap();
    }
    assert_eq!(
        BoltDatabase::open(&file).unwrap().buckets().unwrap_err().to_string(),
        "page 4 is marked as page 0"
    );
    file.truncate(4 * 4096);
    assert_eq!(read(&file).unwrap_err(), BoltError::CutShort { expected: 5 * 4096, found: 4 * 4096 });
    file[16 + 50] ^= 1;
    assert_eq!(read(&file).unwrap_err(), BoltError::NoMeta);
    assert_eq!(read(b"").unwrap_err(), BoltError::NotBolt);
    assert_eq!(read(&[7; 100_000]).unwrap_err(), BoltError::NotBolt);
}

#[test]
fn the_newer_whole_meta_page_counts() {
    let buckets = [(b"b".to_vec(), pairs(200, |_| 100))];
    let mut file = write(&buckets, &mut Prng::new(1));
    for corrupt in [0, 4096] {
        let mut file = file.clone();
        file[corrupt + 40] ^= 1;
        assert_eq!(read(&file).unwrap(), buckets);
    }
    // The second meta page has the higher transaction id, so its root is used.
    file[4096 + 32] = 1;
    let sum = checksum(&file[4096 + 16..4096 + 72]);
    file[4096 + 72..4096 + 80].copy_from_slice(&sum.to_le_bytes());
    assert_eq!(read(&file).unwrap_err(), BoltError::Page { page: 1, error: PageError::Outside });
}

#[test]
fn corruption_is_found_where_it_is() {
    let buckets = [(b"b".to_vec(), pairs(300, |_| 100))];
    let file = write(&buckets, &mut Prng::new(1));
    // Page 2 is the first leaf. The last two pages are the branch above the leaves and the root bucket.
    let (leaf, branch) = (2 * 4096, file.len() - 2 * 4096);
    let cases: [(usize, u8, &str); 8] = [
        (leaf, 9, "page 2 is marked as page 9"),
        (leaf + 8, 3, "page 2 is neither leaf nor branch (flags 0x3)"),
        (leaf + 10, 0, "page 2 is empty"),
        (leaf + 11, 9, "page 2 is too small for its 2338 elements"),
        (leaf + 12, 200, "page 2 is outside of the file"),
        (leaf + 16 + 4, 7, "page 2 has an invalid data offset in element 0"),
        (leaf + 32, 1, "page 2 has an unexpected bucket flag on element 1"),
        (branch + 16 + 8, 3, "page 3 has element 0 out of order"),
    ];
    for (at, byte, text) in cases {
        let mut file = file.clone();
        file[at] = byte;
        let found = read(&file).map(|_| ()).unwrap_err().to_string();
        assert_eq!(found, text);
    }
}

#[test]
fn a_branch_that_leads_to_itself_ends() {
    let mut file = write(&[(b"b".to_vec(), pairs(300, |_| 100))], &mut Prng::new(1));
    let branch = file.len() - 2 * 4096;
    let own: [u8; 8] = file[branch..branch + 8].try_into().unwrap();
    file[branch + 16 + 8..branch + 32].copy_from_slice(&own);
    let page = u64::from_le_bytes(own);
    assert_eq!(read(&file).unwrap_err(), BoltError::Page { page, error: PageError::TooDeep });
}

#[test]
fn no_corruption_makes_it_panic() {
    let buckets = [(b"a".to_vec(), pairs(9, |_| 9)), (b"b".to_vec(), pairs(900, |n| n as usize % 300))];
    let file = write(&buckets, &mut Prng::new(1));
    let mut random = Prng::new(2);
    let mut corrupt = 0;
    for _ in 0..3_000 {
        let mut file = file.clone();
        for _ in 0..=random.below(3) {
            // Mostly corrupt the beginnings of pages, where their structure is stored.
            let page = random.below(file.len() as u64 / 4096) as usize * 4096;
            let within = if random.chance(3, 4) { 100 } else { 4096 };
            let at = page + random.below(within) as usize;
            file[at] = random.next_u64() as u8;
        }
        corrupt += usize::from(read(&file).is_err());
    }
    assert!(corrupt > 300, "{corrupt}");
}
