//! The CPU time of child processes. Steps and tests overlap, so their durations do not say what makes a run long.

use std::process::Command;
use std::time::Duration;

/// Runs its arguments as a command, and then prints two lines for [`split_off`].
pub(crate) fn timing_shell() -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", r#""$@"; code=$?; printf '\nCPU: '; times; exit $code"#, "sh"]);
    shell
}

/// Splits the output of a [`timing_shell`] into the command's, and the time of all processes that were waited for.
pub(crate) fn split_off(output: &str) -> (&str, Duration) {
    let (own, times) = output.rsplit_once("\nCPU: ").unwrap_or((output, ""));
    let parse = |word: &str| {
        let (minutes, seconds) = word.strip_suffix('s')?.split_once('m')?;
        let seconds: f64 = seconds.replace(',', ".").parse().ok()?;
        Duration::try_from_secs_f64(60.0 * minutes.parse::<f64>().ok()? + seconds).ok()
    };
    (own, times.split_whitespace().take(4).filter_map(parse).sum())
}

/// The time of the children of this process that have ended.
pub(crate) fn of_children() -> Duration {
    /// `cutime` and `cstime` of proc(5), counted from the field after the program's name.
    const FIELDS: [usize; 2] = [13, 14];
    const TICK: Duration = Duration::from_millis(10);
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = Vec::from_iter(stat.rsplit(')').next().unwrap_or("").split_whitespace());
    FIELDS.iter().filter_map(|it| Some(TICK * fields.get(*it)?.parse::<u32>().ok()?)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timed_command_keeps_its_output_and_exit_code() {
        let ended = timing_shell().args(["sh", "-c", "printf said; exit 3"]).output().unwrap();
        assert_eq!(ended.status.code(), Some(3));
        assert_eq!(split_off(&String::from_utf8_lossy(&ended.stdout)).0, "said");
        let times = split_off("\nCPU: 0m0.000s 0m0.000s\n1m2.500s 0m0,500s\n").1;
        assert_eq!(times, Duration::from_secs(63));
    }
}
