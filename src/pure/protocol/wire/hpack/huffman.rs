//! Decodes the Huffman code of RFC 7541, section 5.2, with a state machine that reads four bits at a time.
//!
//! Each state is an inner node of the code's tree. The shortest code has five bits, so four bits
//! complete at most one symbol.

use super::tables::CODE_BITS;

/// The number of symbols: 256 octets and EOS.
const SYMBOLS: usize = CODE_BITS.len();
const EOS: u16 = 256;
/// The number of inner nodes of a full binary tree with `SYMBOLS` leaves.
const STATES: usize = SYMBOLS - 1;
/// Marks a leaf while the tree is built.
const LEAF: u16 = 0x8000;

/// The result of reading four bits in a state.
#[derive(Clone, Copy)]
struct HuffmanStep {
    next: u8,
    /// A combination of `EMIT`, `ACCEPT` and `FAIL`.
    flags: u8,
    symbol: u8,
}

/// The step completes `symbol`.
const EMIT: u8 = 1;
/// The string may end after this step, because the remaining bits are at most 7 ones (section 5.2).
const ACCEPT: u8 = 2;
/// The step completes EOS, which is an error within a string.
const FAIL: u8 = 4;

static STEPS: [[HuffmanStep; 16]; STATES] = build_steps();

/// The string contains an invalid code or EOS, or its padding is not at most 7 one-bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BadHuffman;

/// Decodes `source` and appends the result to `target`. It is at most 8/5 as long.
pub(super) fn decode(source: &[u8], target: &mut Vec<u8>) -> Result<(), BadHuffman> {
    let (mut state, mut accept) = (0_u8, true);
    for octet in source {
        for nibble in [octet >> 4, octet & 15] {
            let step = STEPS[usize::from(state)][usize::from(nibble)];
            if step.flags & FAIL != 0 {
                return Err(BadHuffman);
            }
            if step.flags & EMIT != 0 {
                target.push(step.symbol);
            }
            state = step.next;
            accept = step.flags & ACCEPT != 0;
        }
    }
    if accept { Ok(()) } else { Err(BadHuffman) }
}

/// Derives the codes from their lengths: shorter codes come first, and codes of the same length are in the
/// order of their symbols.
const fn build_codes() -> [u32; SYMBOLS] {
    let mut codes = [0; SYMBOLS];
    let mut code = 0_u32;
    let mut bits = 1;
    while bits <= 30 {
        let mut symbol = 0;
        while symbol < SYMBOLS {
            if CODE_BITS[symbol] == bits {
                codes[symbol] = code;
                code += 1;
            }
            symbol += 1;
        }
        code <<= 1;
        bits += 1;
    }
    codes
}

/// Builds the tree, which has two children for each inner node. A child is the number of an inner node, or a
/// symbol with the mark `LEAF`.
const fn build_tree() -> [[u16; 2]; STATES] {
    let codes = build_codes();
    let mut tree = [[0_u16; 2]; STATES];
    let mut nodes = 1_u16;
    let mut symbol = 0;
    while symbol < SYMBOLS {
        let mut node = 0_usize;
        let mut bit = CODE_BITS[symbol];
        while bit > 1 {
            bit -= 1;
            let side = ((codes[symbol] >> bit) & 1) as usize;
            if tree[node][side] == 0 {
                tree[node][side] = nodes;
                nodes += 1;
            }
            node = tree[node][side] as usize;
        }
        tree[node][(codes[symbol] & 1) as usize] = LEAF | symbol as u16;
        symbol += 1;
    }
    assert!(nodes as usize == STATES, "the code's lengths don't form a full tree");
    tree
}

/// Finds the nodes that are reached from the root by up to 7 ones. A string may end there, because its
/// padding consists of ones.
const fn build_accepting(tree: &[[u16; 2]; STATES]) -> [bool; STATES] {
    let mut accepting = [false; STATES];
    let mut node = 0_usize;
    let mut depth = 0;
    while depth <= 7 {
        accepting[node] = true;
        node = tree[node][1] as usize;
        depth += 1;
    }
    accepting
}

/// Builds the transition table by following each possible nibble through the tree from each inner node.
const fn build_steps() -> [[HuffmanStep; 16]; STATES] {
    let tree = build_tree();
    let accepting = build_accepting(&tree);
    let mut steps = [[HuffmanStep { next: 0, flags: 0, symbol: 0 }; 16]; STATES];
    let mut state = 0;
    while state < STATES {
        let mut nibble = 0;
        while nibble < 16 {
            let (mut node, mut flags, mut symbol) = (state, 0, 0);
            let mut bit = 4;
            while bit > 0 {
                bit -= 1;
                let child = tree[node][(nibble >> bit) & 1];
                if child & LEAF == 0 {
                    node = child as usize;
                } else {
                    if child & !LEAF == EOS {
                        flags |= FAIL;
                    }
                    flags |= EMIT;
                    symbol = (child & 0xff) as u8;
                    node = 0;
                }
            }
            if accepting[node] {
                flags |= ACCEPT;
            }
            steps[state][nibble] = HuffmanStep { next: node as u8, flags, symbol };
            nibble += 1;
        }
        state += 1;
    }
    steps
}
