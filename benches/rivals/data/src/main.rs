//! Pipelines beside plain loops and other engines. All sides must write the same result.

mod kills;
mod ours;
mod plain;
#[cfg(feature = "sql")]
mod plain_query;
#[cfg(feature = "sql")]
#[path = "../../../../features/data/src/source/query/memory.rs"]
mod query_memory;
mod turn;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::{Parser, Subcommand, ValueEnum};
use rivals_harness::{
    Outcome, Rounds, Sample, Wanted, all_unless_named, isolated, mobula, name, python_with,
    samples_of,
};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/python");

const PACKAGES: [&str; 10] = [
    "cloudpickle",
    "daft",
    "duckdb",
    "huggingface_hub",
    "onnxruntime",
    "opencv-python-headless",
    "polars",
    "pyarrow",
    "ray[data]==2.61.*",
    "tokenizers<1",
];

const TORCH_PACKAGES: [&str; 5] = [
    "cloudpickle",
    "opencv-python-headless",
    "pyarrow",
    "ray[data]==2.61.*",
    "sentence-transformers",
];

/// Measures pipelines, and prints one JSON object for each bench and side.
///
/// The benches in Python build the program `mobula`, unless MOBULA_BINARY names one.
#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    wanted: Wanted<Bench, Who>,
    /// The folder for inputs, which are kept, and outputs. It needs 20 GB. By default beside this program.
    #[arg(long, value_name = "FOLDER")]
    folder: Option<PathBuf>,
    /// A Python with the other engines. By default they are installed.
    #[arg(long, value_name = "FILE")]
    interpreter: Option<PathBuf>,
    /// A Python with PyTorch, for `embeddings` and `iter_batches`. By default they are installed.
    #[arg(long, value_name = "FILE")]
    torch_interpreter: Option<PathBuf>,
    #[command(subcommand)]
    role: Option<Role>,
}

#[derive(Subcommand)]
enum Role {
    /// Runs jobs on four nodes that are killed, and compares their output with an undisturbed run.
    Kills {
        #[arg(long, default_value_t = 20)]
        jobs: usize,
    },
    #[command(hide = true)]
    Node { folder: PathBuf, number: usize },
    #[command(hide = true)]
    Turn { who: Who, bench: Bench, input: PathBuf, output: PathBuf },
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
#[value(rename_all = "snake_case")]
enum Bench {
    Rows,
    RowsPython,
    Csv,
    CsvOneFile,
    JsonLines,
    Head,
    Images,
    ImagesPython,
    RayDataRows,
    RayDataImages,
    IterBatches,
    Embeddings,
    JoinGroup,
    #[value(name = "memory_1GB")]
    Memory1Gb,
    #[value(name = "memory_10GB")]
    Memory10Gb,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
#[value(rename_all = "snake_case")]
enum Who {
    Mobula,
    Loop,
    Polars,
    Duckdb,
    Dataloader,
    Daft,
    Ray,
    SentenceTransformers,
    Onnxruntime,
    Datafusion,
}

impl Bench {
    fn is_text(self) -> bool {
        matches!(self, Self::Csv | Self::CsvOneFile | Self::JsonLines)
    }

    /// Returns the bench whose input this bench reads, and whose result it must have.
    fn job(self) -> Self {
        match self {
            Self::RowsPython | Self::RayDataRows => Self::Rows,
            Self::ImagesPython | Self::RayDataImages => Self::Images,
            _ => self,
        }
    }

    /// Whether both sides run one program, which is written for Ray Data.
    fn is_for_ray(self) -> bool {
        matches!(self, Self::RayDataRows | Self::RayDataImages)
    }

    fn is_in_python(self) -> bool {
        self.is_for_ray()
            || matches!(
                self,
                Self::RowsPython | Self::ImagesPython | Self::Head | Self::IterBatches
            )
    }
}

impl Who {
    fn runs(self, bench: Bench) -> bool {
        match self {
            _ if bench == Bench::JoinGroup && !cfg!(feature = "sql") => false,
            Self::Mobula => true,
            Self::Loop => matches!(bench, Bench::Rows | Bench::Images),
            Self::Daft => matches!(bench, Bench::Rows | Bench::ImagesPython),
            Self::Ray => bench.is_in_python() && bench != Bench::Head,
            Self::Polars => bench == Bench::Rows || bench.is_text(),
            Self::Duckdb => bench.is_text(),
            Self::Dataloader => bench == Bench::IterBatches,
            Self::SentenceTransformers | Self::Onnxruntime => bench == Bench::Embeddings,
            Self::Datafusion => bench == Bench::JoinGroup,
        }
    }
}

fn main() -> Outcome<()> {
    let cli = Cli::parse();
    match &cli.role {
        Some(Role::Kills { jobs }) => kills::run(*jobs),
        Some(Role::Node { folder, number }) => kills::node(folder, *number),
        Some(Role::Turn { who, bench, input, output }) => turn::run(*who, *bench, input, output),
        None => measure(&cli),
    }
}

fn measure(cli: &Cli) -> Outcome<()> {
    let python = cli.interpreter.clone().map_or_else(|| python_with("data", &PACKAGES), Ok)?;
    let beside = std::env::current_exe()?.with_file_name("data");
    let folder = std::path::absolute(cli.folder.as_ref().unwrap_or(&beside))?;
    fs::create_dir_all(&folder)?;
    let digests = tempfile::tempdir_in(&folder)?;
    let (benches, sides) =
        (all_unless_named(cli.wanted.only.clone()), all_unless_named(cli.wanted.who.clone()));
    let rounds = Rounds { benches, sides, ours: &[Who::Mobula], rounds: cli.wanted.rounds.into() };
    rounds.run(|who, bench| -> Outcome<Vec<Sample>> {
        if !who.runs(bench) {
            return Ok(Vec::new());
        }
        let job = name(bench.job());
        let (input, output) = (folder.join(&job), tempfile::tempdir_in(&folder)?);
        succeed(script(&python, "data_inputs.py").arg(&input))?;
        let mut side = side(cli, &python, who, bench)?;
        let program = if bench.is_for_ray() { name(bench) } else { job.clone() };
        side.args([name(who), program]).args([&input, output.path()]);
        let samples = samples_of(side)?;
        succeed(
            script(&python, "data_results.py").arg(output.path()).arg(digests.path().join(job)),
        )?;
        Ok(samples)
    })
}

fn side(cli: &Cli, python: &Path, who: Who, bench: Bench) -> Outcome<Command> {
    let with_torch = || {
        cli.torch_interpreter.clone().map_or_else(|| python_with("data-torch", &TORCH_PACKAGES), Ok)
    };
    let is_in_rust = matches!(who, Who::Mobula | Who::Loop | Who::Datafusion);
    if is_in_rust && !bench.is_in_python() {
        let mut command = Command::new(std::env::current_exe()?);
        // The embedder then finds the same library of ONNX Runtime as its rival.
        command.arg("turn").env("PATH", python.with_file_name(""));
        command.env("ORT_DISABLE_TELEMETRY", "1");
        return Ok(command);
    }
    let needs_torch = bench == Bench::IterBatches || who == Who::SentenceTransformers;
    let mut command = isolated(if needs_torch { with_torch()? } else { python.to_owned() });
    command.arg(Path::new(SCRIPTS).join("data_sides.py"));
    if who == Who::Mobula {
        command.env("MOBULA_BINARY", mobula()?);
    }
    Ok(command)
}

fn script(python: &Path, name: &str) -> Command {
    let mut command = Command::new(python);
    command.arg(Path::new(SCRIPTS).join(name));
    command
}

fn succeed(command: &mut Command) -> Outcome<()> {
    if command.status()?.success() { Ok(()) } else { Err(format!("{command:?} failed").into()) }
}
