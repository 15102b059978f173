//! Kernels from their text, as compilers write it: one instruction on a line.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use crate::card::{INVALID_PTX, NO_BINARY_FOR_GPU, Status, UNSUPPORTED_PTX_VERSION};
use crate::host::PTX_VERSION;
use crate::lanes::{Each, SPECIAL, arithmetic};

/// How a binary begins. What follows is text here, too.
pub const BINARY: &str = "\x7fELF ";

#[derive(Default)]
pub struct Kernel {
    pub name: String,
    arguments: Vec<Range<usize>>,
    pub shared_bytes: usize,
    /// How many registers a thread has.
    pub registers: usize,
    /// Values that some of them have from the beginning, and keep.
    pub constants: Vec<(usize, u64)>,
    pub steps: Vec<Step>,
    /// The step at which each label stands.
    pub labels: Vec<usize>,
}

pub struct Step {
    /// A thread takes it only if this register is as said.
    pub guard: Option<(usize, bool)>,
    pub act: Act,
    /// The register that it writes, and those that it reads.
    pub to: usize,
    pub from: [usize; 3],
}

#[derive(Clone, Copy)]
pub enum Act {
    Each(Each),
    /// So many bytes from the sum of the first two registers.
    Load(Space, u64),
    /// The third register to the sum of the others.
    Store(Space, u64),
    Jump(usize),
    /// Until all threads of the block are there.
    Wait,
    End,
}

#[derive(Clone, Copy)]
pub enum Space {
    Arguments,
    Shared,
    Global,
}

/// A kernel of which the end has not been read.
#[derive(Default)]
struct Draft {
    kernel: Kernel,
    registers: HashMap<String, usize>,
    labels: HashMap<String, usize>,
    /// Where arguments and shared arrays begin.
    places: HashMap<String, u64>,
}

/// Whether the driver and the GPU can run a module: text in a version that the driver knows, for this GPU
/// or an older one, or a binary for this very one.
///
/// # Errors
/// The driver's.
pub fn fits(text: &str, capability: u32) -> Result<(), Status> {
    if let Some(binary) = text.strip_prefix(BINARY) {
        let is_for_it = binary.lines().next() == Some(&format!("sm_{capability}"));
        return is_for_it.ok_or(NO_BINARY_FOR_GPU);
    }
    let value = |name| text.lines().find_map(|line| Some(line.trim().strip_prefix(name)?.trim()));
    let number =
        |text: &str| text.trim_start_matches("sm_").parse::<u32>().map_err(|_| INVALID_PTX);
    let (major, minor) = value(".version").and_then(|it| it.split_once('.')).ok_or(INVALID_PTX)?;
    if [number(major)?, number(minor)?] > PTX_VERSION {
        return Err(UNSUPPORTED_PTX_VERSION);
    }
    let target = number(value(".target").ok_or(INVALID_PTX)?)?;
    if target > capability { Err(NO_BINARY_FOR_GPU) } else { Ok(()) }
}

/// All kernels of a module.
///
/// # Errors
/// The first line that is not understood.
pub fn kernels(text: &str) -> Result<Vec<Arc<Kernel>>, String> {
    let (mut kernels, mut draft) = (Vec::new(), None);
    for line in text.lines().map(|line| line.split("//").next().unwrap_or_default().trim()) {
        if let Some((_, name)) = line.split_once(".entry ") {
            draft = Some(Draft::new(name.trim_end_matches('(')));
        } else if line == "}" {
            kernels.extend(draft.take().map(|draft| Arc::new(draft.kernel)));
        } else if let Some(draft) = &mut draft {
            draft.read(line).ok_or(line)?;
        }
    }
    Ok(kernels)
}

impl Kernel {
    /// Where each argument stands among the bytes of all.
    pub fn arguments(&self) -> impl Iterator<Item = Range<usize>> {
        self.arguments.iter().cloned()
    }

    pub fn arguments_bytes(&self) -> usize {
        self.arguments.last().map_or(0, |last| last.end)
    }
}

impl Draft {
    fn new(name: &str) -> Self {
        let mut draft = Self::default();
        draft.kernel.name = name.to_owned();
        for name in SPECIAL {
            draft.register(name);
        }
        draft
    }

    fn read(&mut self, line: &str) -> Option<()> {
        let line = line.trim_end_matches([',', ';']);
        let (first, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        match first {
            "" | "(" | ")" | "{" | ".reg" => {}
            ".param" => {
                let (kind, name) = rest.split_once(' ')?;
                let bytes = bytes_of(kind)? as usize;
                let start = self.kernel.arguments_bytes().next_multiple_of(bytes);
                self.kernel.arguments.push(start..start + bytes);
                self.places.insert(name.trim().to_owned(), start as u64);
            }
            ".shared" => {
                let (name, length) = rest.rsplit_once(' ')?.1.split_once('[')?;
                self.places.insert(name.to_owned(), self.kernel.shared_bytes as u64);
                let length: usize = length.trim_end_matches(']').parse().ok()?;
                self.kernel.shared_bytes += length.next_multiple_of(8);
            }
            label if label.ends_with(':') => {
                let label = self.label(label.trim_end_matches(':'));
                self.kernel.labels[label] = self.kernel.steps.len();
            }
            guard if guard.starts_with('@') => {
                let name = guard[1..].trim_start_matches('!');
                let guard = (self.register(name), !guard.starts_with("@!"));
                self.step(rest, Some(guard))?;
            }
            _ => self.step(line, None)?,
        }
        Some(())
    }

    fn step(&mut self, line: &str, guard: Option<(usize, bool)>) -> Option<()> {
        let line = line.trim();
        let (code, operands) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        let operands: Vec<&str> = operands.split(',').map(str::trim).collect();
        let mut step = Step { guard, act: Act::End, to: 0, from: [0; 3] };
        let parts: Vec<&str> = code.split('.').collect();
        match parts[..] {
            ["ret"] => {}
            ["bar", "sync"] => step.act = Act::Wait,
            ["bra", ..] => step.act = Act::Jump(self.label(operands[0])),
            ["ld", space, kind] => {
                step.act = Act::Load(space_of(space)?, bytes_of(kind)?);
                step.to = self.register(operands[0]);
                [step.from[0], step.from[1]] = self.address(operands.get(1)?)?;
            }
            ["st", space, kind] => {
                step.act = Act::Store(space_of(space)?, bytes_of(kind)?);
                [step.from[0], step.from[1]] = self.address(operands[0])?;
                step.from[2] = self.source(operands.get(1)?)?;
            }
            _ => {
                step.act = Act::Each(arithmetic(code)?);
                step.to = self.register(operands[0]);
                for (from, operand) in step.from.iter_mut().zip(&operands[1..]) {
                    *from = self.source(operand)?;
                }
            }
        }
        self.kernel.steps.push(step);
        Some(())
    }

    /// `[%rd1+8]`, `[name]` and the like: two registers to add.
    fn address(&mut self, text: &str) -> Option<[usize; 2]> {
        let text = text.strip_prefix('[')?.strip_suffix(']')?;
        let (base, offset) = text.split_once('+').unwrap_or((text, "0"));
        Some([self.source(base)?, self.source(offset)?])
    }

    /// What an operand names. A value has a register, too.
    fn source(&mut self, text: &str) -> Option<usize> {
        let register = self.register(text);
        if !text.starts_with('%') {
            let bits = text.strip_prefix("0f").or_else(|| text.strip_prefix("0d"));
            let value = match bits {
                Some(bits) => u64::from_str_radix(bits, 16).ok(),
                None => text.parse::<i64>().ok().map(i64::cast_unsigned),
            };
            let value = value.or_else(|| self.places.get(text).copied())?;
            self.kernel.constants.push((register, value));
        }
        Some(register)
    }

    fn register(&mut self, name: &str) -> usize {
        let next = self.registers.len();
        let number = *self.registers.entry(name.to_owned()).or_insert(next);
        self.kernel.registers = self.registers.len();
        number
    }

    fn label(&mut self, name: &str) -> usize {
        let next = self.labels.len();
        let number = *self.labels.entry(name.to_owned()).or_insert(next);
        self.kernel.labels.resize(self.labels.len(), usize::MAX);
        number
    }
}

fn space_of(name: &str) -> Option<Space> {
    match name {
        "param" => Some(Space::Arguments),
        "shared" => Some(Space::Shared),
        "global" => Some(Space::Global),
        _ => None,
    }
}

/// `u64`, `.b32` and the like.
fn bytes_of(kind: &str) -> Option<u64> {
    let bits: u64 = kind.trim_start_matches(|c: char| !c.is_ascii_digit()).parse().ok()?;
    Some(bits / 8)
}
