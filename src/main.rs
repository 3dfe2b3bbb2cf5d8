//! The binary: chooses the allocator and runs the command line.

use std::process::ExitCode;

use tetrarch::app::{self, AppError};

/// A request makes some dozens of small allocations on one thread that are freed on another: measured
/// against the C library's, this allocator takes a fifth less CPU. `app::allocator` makes it give memory back.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let serve_node: tetrarch_cli::ServeNode = |config| {
        Box::pin(async move {
            match app::serve(config).await {
                Err(error @ (AppError::OwnCluster { .. } | AppError::NoAddress { .. })) => {
                    Err(tetrarch_cli::WrongSettings(error.to_string()).into())
                }
                Err(error) if error.is_rejection() => {
                    Err(tetrarch_cli::RejectedNode(error.to_string()).into())
                }
                served => Ok(served?),
            }
        })
    };
    tetrarch_cli::run(serve_node, |config| Box::pin(app::check(config)))
}
