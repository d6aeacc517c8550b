//! Gives every argument of each kind the forms that people type (ADR 0116). An argument's kind
//! follows from the name of its value, so a new argument is tested without an entry here.
//! Variables and the configuration file go through the same arguments.

use super::{
    Cli, DurationArg, IoTimeout, Listen, RequiredTags, TagList, VolumeSize, schedule::Scope,
};
use clap::{Arg, Command, CommandFactory};
use holdfast_share::IpNet;
use std::{
    any::TypeId,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

struct Kind {
    /// See [`value_name`].
    names: &'static [&'static str],
    /// Texts that must all give the same value.
    same: &'static [&'static str],
    /// Texts that must be refused, each with words of the refusal.
    refused: &'static [(&'static str, &'static str)],
}

/// What pasting and files from Windows put around any value.
const PADDINGS: [(&str, &str); 4] = [("", ""), (" ", "\t"), ("", "\r\n"), ("\u{feff}", "\u{a0}")];

const KINDS: &[Kind] = &[
    Kind {
        names: &["SIZE"],
        same: &["1536MiB", "1.5GiB", "1.5 gib", "1.5\u{a0}Gi", "1610612736"],
        refused: &[
            ("", "empty"),
            ("1,5GiB", "comma"),
            ("+1GiB", "relative"),
            ("50%", "relative"),
            ("1Gbit", "not bits"),
            ("100MBps", "ends in /s"),
            ("1 024MiB", "one number"),
            ("10 gigs", "unknown"),
        ],
    },
    Kind {
        names: &["MIB"],
        same: &["512", "512MiB", "0.5 gi"],
        refused: &[("512MB", "whole number"), ("0,5GiB", "whole number")],
    },
    Kind { names: &["BYTES"], same: &["4096", "4KiB", "4 ki"], refused: &[("4k", "512 or 4096")] },
    Kind {
        names: &["TIME"],
        same: &["90m", "1.5h", "1h30m", "1H 30Min", "90 Minutes", "5400\u{a0}s"],
        refused: &[
            ("", "empty"),
            ("90", "unit is missing"),
            ("1h30", "unit is missing"),
            ("90M", "minutes or months"),
            ("1,5h", "comma"),
            ("1:30", "numbers with units"),
            ("-1h", "numbers with units"),
            ("1500ms", "whole seconds"),
            ("18446744073709551615s 1000ms", "too long"),
        ],
    },
    Kind { names: &["SECONDS"], same: &["60", "60s", "1 Min"], refused: &[("1M", "seconds")] },
    Kind {
        names: &["MS"],
        same: &["1500", "1.5s", "1500 MS"],
        refused: &[("1.5", "milliseconds")],
    },
    Kind { names: &["US"], same: &["100", "100µs", "0.1ms"], refused: &[("1s", "microseconds")] },
    Kind { names: &["PERCENT"], same: &["92", "92%", "92 %"], refused: &[("0.92", "92%")] },
    Kind {
        names: &["PERCENT|none"],
        same: &["150", "150%", "150 %"],
        refused: &[("1.5", "percentage"), ("2", "at least 100"), ("2x", "percentage")],
    },
    Kind { names: &["NAME|none"], same: &["db"], refused: &[("", "1 to 63"), ("a,b", "1 to 63")] },
    Kind {
        names: &["INSTANT"],
        same: &["2026-12-19T13:03:00Z", "2026-12-19\t13:03  UTC", "2026-12-19 14:03:00 +0100"],
        refused: &[("01/02/2026 13:03", "YEAR-MONTH-DAY"), ("2026-12-19 13:03 CST", "ambiguous")],
    },
    Kind {
        names: &["HH:MM"],
        same: &["14:00", "14:00:00", "2:00 PM", "2:00\u{202f}pm", "2pm"],
        refused: &[("24:00", "23:59"), ("14:00 CET", "zone"), ("14", "minute")],
    },
    Kind {
        names: &["EXPRESSION"],
        same: &["25 6 * * 1#2", "25 6\t* *  1#2", "\"25 6 * * 1#2\"", "25 6 * * 1#2 # backup"],
        refused: &[
            ("", "empty"),
            ("25 6\t* * *\troot\trun-parts /etc/cron.daily", "a command"),
            ("25 6 * * * /bin/backup", "a command"),
            ("25 6 * * * root", "a user"),
            ("25 6 * * * 2027", "a year"),
            ("25 6 * * MON, WED, FRI", "a comma"),
            ("25 6 * * 1 - 5", "a dash"),
            ("@every 1h", "an interval"),
            ("@daily backup", "a command"),
            ("CRON_TZ=UTC 25 6 * * *", "time zone"),
        ],
    },
    Kind {
        names: &["VOLUME|LABELS"],
        same: &[
            "env=prod,team=big data",
            "team = big data, env = prod,",
            "team=big data env=prod",
            "env==prod; team==big data",
            "env=prod\r\nteam=big data",
        ],
        refused: &[
            ("tier=gold,prod", "\"prod\" is not KEY=VALUE"),
            ("tier: gold", "is not KEY=VALUE"),
            ("tier in (a,b)", "is not KEY=VALUE"),
            ("=gold", "is not KEY=VALUE"),
            ("env=prod, tier != gold", "not supported"),
            ("tier=a, tier=b", "twice"),
            ("db,wal", "a list"),
        ],
    },
    Kind {
        names: &["LABELS"],
        same: &[
            "env=prod,team=big data",
            "team = big data, env = prod,",
            "env==prod; team==big data",
        ],
        refused: &[
            ("", "empty"),
            (",", "no label"),
            ("db", "is not KEY=VALUE"),
            ("a!=b", "not supported"),
        ],
    },
    Kind {
        names: &["KEY=VALUE", "LABEL"],
        same: &["note=a b", "note = a b"],
        refused: &[("tier:gold", "no ="), ("=gold", "key is empty")],
    },
    Kind {
        names: &["TAGS"],
        same: &["ssd,fast", "ssd, fast,", "ssd fast", "ssd;fast", "ssd\nfast"],
        refused: &[("", "empty"), ("[ssd]", "tag")],
    },
    // Clap splits these lists at commas, so that their parsers get single items.
    Kind {
        names: &["TAG,…", "NAME,…", "VOLUME,…", "SOURCE"],
        same: &["a"],
        refused: &[("a b", "write a list"), ("a;b", "write a list"), ("", "write a list")],
    },
    Kind {
        names: &["HOST:PORT", "HOST:PORT,…"],
        same: &["n1.test:7"],
        refused: &[
            ("n1.test", "no port"),
            ("[::1]", "no port"),
            ("http://n1.test:7", "scheme"),
            ("::1:7", "brackets"),
            ("n1.test:70000", "65535"),
            ("a:1 b:2", "not one name"),
        ],
    },
    Kind {
        names: &["IP:PORT"],
        same: &["127.0.0.1:7", "localhost:7"],
        refused: &[
            ("127.0.0.1", "no port"),
            (":7", "no host"),
            ("n1.test:7", "not an IP"),
            ("127.0.0.1/8:7", "prefix length"),
        ],
    },
    Kind { names: &["IP"], same: &["::1", "[::1]"], refused: &[("127.0.0.1:7", "without a port")] },
    Kind {
        names: &["NETWORK", "CIDR"],
        same: &["127.0.0.1/32", "127.0.0.1"],
        refused: &[("127.0.0.0/255.0.0.0", "prefix length")],
    },
];

/// The name of an argument's value in the help, or a more precise one where kinds share a name.
fn value_name(arg: &Arg) -> &str {
    let Some(name) = arg.get_value_names().and_then(|it| it.first()) else { return "" };
    let parsed = arg.get_value_parser().type_id();
    match (name.as_str(), arg.get_id().as_str()) {
        _ if parsed == TypeId::of::<RequiredTags>() || parsed == TypeId::of::<TagList>() => "TAGS",
        (_, id) if id.ends_with("_mib") => "MIB",
        (_, id) if id.ends_with("_seconds") => "SECONDS",
        (_, "spread_group") => "NAME|none",
        ("TIME", "at") => "INSTANT",
        ("SOURCE", _) if arg.get_value_delimiter().is_none() => "",
        (name, _) => name,
    }
}

/// Runs an argument's own parser, and formats the value or the cause of the refusal.
fn read(arg: &Arg, text: &str) -> Result<String, String> {
    let alone = Arg::new("value").value_parser(arg.get_value_parser().clone());
    let found = Command::new("test").arg(alone).try_get_matches_from(["test", "--", text]);
    let found = found.map_err(|error| error.to_string())?;
    if value_name(arg) == "INSTANT" {
        let text = found.get_one::<String>("value").unwrap();
        return holdfast_values::time::resolve(text, None, || None).map(|it| it.0.to_string());
    }
    if value_name(arg) == "VOLUME|LABELS"
        && let Ok(Some(text)) = found.try_get_one::<String>("value")
    {
        return text.parse::<Scope>().map(|it| format!("{:?}", it.selector));
    }
    macro_rules! format_as {
        ($($Type:ty $(=> $field:ident)?),*) => {$(
            if let Ok(Some(value)) = found.try_get_one::<$Type>("value") {
                return Ok(format!("{:?}", value $(.$field)?));
            }
        )*};
    }
    format_as!(u8, u32, u64, String, VolumeSize => bytes, Scope => selector);
    format_as!(Duration, DurationArg, IoTimeout, jiff::civil::Time);
    format_as!((String, String), holdfast_values::label::Change => clean, RequiredTags, TagList);
    format_as!(holdfast_meta::Tag, holdfast_meta::VolumeName, super::DataSource);
    format_as!(holdfast_values::selector::Selector);
    format_as!(IpAddr, IpNet, SocketAddr, Listen);
    panic!("add the type of {} here", arg.get_id())
}

/// Every argument in a command tree, with its path.
fn arguments(command: &Command, parent: &str) -> Vec<(String, Arg)> {
    let path = format!("{parent} {}", command.get_name());
    let own = command.get_arguments().map(|it| (format!("{path} {}", it.get_id()), it.clone()));
    own.chain(command.get_subcommands().flat_map(|it| arguments(it, &path))).collect()
}

#[test]
fn every_argument_reads_the_forms_of_its_kind() {
    let (all, mut wrong) = (arguments(&Cli::command(), ""), Vec::new());
    let is_kind = |name: &str| KINDS.iter().any(|kind| kind.names.contains(&name));
    for (path, arg) in &all {
        let name = value_name(arg);
        assert!(is_kind(name) || !name.split('|').any(is_kind), "{path}: add {name} to the kinds");
    }
    for kind in KINDS {
        let fields: Vec<_> =
            all.iter().filter(|it| kind.names.contains(&value_name(&it.1))).collect();
        assert!(!fields.is_empty(), "no argument takes {:?}", kind.names);
        println!("{:?}: {} arguments", kind.names, fields.len());
        for (path, arg) in fields {
            let clean = read(arg, kind.same[0]);
            for form in kind.same {
                for (before, after) in PADDINGS {
                    let text = format!("{before}{form}{after}");
                    let result = read(arg, &text);
                    if result.is_err() || result != clean {
                        wrong.push(format!("{path}: {text:?} gives {result:?}, not {clean:?}"));
                    }
                }
            }
            for &(text, cause) in kind.refused {
                let result = read(arg, text);
                if !result.as_ref().is_err_and(|error| error.contains(cause)) {
                    wrong.push(format!("{path}: {text:?} gives {result:?}, without {cause:?}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
