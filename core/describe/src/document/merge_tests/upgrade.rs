//! Edits from before feature level 11 fail a plan only on evidence, unless the caller asks for more.

use super::{Evidence, Pipeline, RULE, check_random_merges, edited, random_line};
use cvlan_core::change::{LedgerGap, LedgerReplay};
use cvlan_core::rng::Rng;
use cvlan_core::rules::{LEVEL_9, LEVEL_10, LEVEL_11};
use cvlan_core::testing::tenant;

fn by_default(evidence: Evidence, first: &str, command: &str) -> Pipeline {
    let mut pipeline = Pipeline { refuses_unchecked: false, ..Pipeline::with(evidence, first) };
    pipeline.command(&edited(first, command));
    pipeline
}

#[test]
fn a_lost_edit_gives_a_note_and_a_replayed_one_gives_the_answer() {
    const ROUTE: &str = "r allow 22 from any to any; route 192.168.7.0/24 in";
    const OWNERS: &str = "group a tv; group b tv; group c tv; owners ci group:a,group:b";
    // The first file, the command, the commit, and whether it loses a restriction.
    let rows = [
        (RULE, "22,>", "+ssh allow 22 from tag:a to any", true),
        (RULE, "22,>", "+tls allow 443 from tag:a to any", false),
        (RULE, "22,80>53", "22,80>80,53 & +ssh allow 22 from tag:a to any", true),
        (RULE, "22,>", "22,>22,443, & +tls allow 443 from tag:a to any", false),
        (RULE, "22,>443,", "+", false),
        (RULE, "22,>", ",80>", true),
        (ROUTE, "route 192.168.7.0/24 in>", "7.0/24>7.0/25 & +unpruned", true),
        (OWNERS, "group:a>group:c", "+", false),
        (OWNERS, "group:a,>", ",group:b>", true),
    ];
    for (first, command, commit, is_harmful) in rows {
        let story = format!("{command} | {commit}");
        let commit = edited(first, commit);
        for evidence in [Evidence::Ledger, Evidence::Replay] {
            let mut pipeline = by_default(evidence, first, command);
            let result = pipeline.commit(&commit);
            assert_eq!(result.is_err(), is_harmful, "{evidence:?} | {story}: {result:?}");
            assert_eq!(pipeline.unchecked, [], "{evidence:?} | {story}");
        }

        let mut lost = by_default(Evidence::None, first, command);
        lost.refuses_unchecked = true;
        assert!(lost.commit(&commit).expect_err(&story).contains("too old"), "{story}");
        lost.refuses_unchecked = false;
        assert_eq!(lost.commit(&commit), Ok(()), "{story}");
        assert_eq!(lost.unchecked[0].code, "restriction_unchecked", "{story}");
    }
}

#[test]
fn a_lost_edit_does_not_hide_a_later_one_of_its_field() {
    let mut pipeline = by_default(Evidence::None, "r allow 1,2,3 from tag:a to any", "1,>");
    let mut replay = LedgerReplay::new(pipeline.world.state.clone(), LedgerGap::Versions);
    let trimmed = pipeline.world.events.len();
    pipeline.command("r allow 3,4 from tag:a to any");
    pipeline.upgrade();
    pipeline.command("r allow 4 from tag:a to any");

    let world = &mut pipeline.world;
    world.events.iter().skip(trimmed).for_each(|it| replay.apply(it));
    world.ok(replay.next_command(&world.state, tenant(1)).unwrap());
    assert!(replay.next_command(&world.state, tenant(1)).is_none());

    let granting =
        |ports| format!("r allow 1,4 from tag:a to any; new allow {ports} from tag:a to any");
    for ports in ["2,443", "3,443"] {
        assert!(pipeline.commit(&granting(ports)).unwrap_err().contains(") removed that access"));
    }
    assert_eq!(pipeline.commit(&granting("443")), Ok(()));
    assert_eq!(pipeline.unchecked.len(), 1);
}

#[test]
fn a_lost_edit_does_not_excuse_the_conflict_of_another_edit() {
    let first = format!("{RULE}; r allow db,23 from tag:a to any; service db 5432");
    for lost in ["22,>", &format!("{RULE}>")] {
        let mut pipeline = by_default(Evidence::None, &first, lost);
        pipeline.upgrade();
        pipeline.command(&edited(&first, &format!("{lost} & db,23>5432")));
        let detail = pipeline.commit(&edited(&first, "5432>6432")).expect_err(lost);
        assert!(detail.contains("alone would block that access"), "{detail}");
    }
}

#[test]
fn a_lost_edit_stops_no_file_if_a_later_edit_gives_the_same_access() {
    let first = "r allow 22 from tag:a to any; x allow 23 from tag:a to any; service db 5432";
    for evidence in [Evidence::Log, Evidence::None] {
        let mut pipeline = by_default(evidence, first, "22>5432");
        if evidence == Evidence::None {
            pipeline.upgrade();
        }
        pipeline.command(&edited(first, "22>5432 & 23>5432"));
        assert_eq!(pipeline.commit(&edited(first, "5432>6432 & 22>db")), Ok(()), "{evidence:?}");
    }
}

#[test]
fn replayed_versions_count_when_the_log_retains_only_the_last_edit() {
    let mut pipeline = by_default(Evidence::Replay, RULE, "22,>");
    pipeline.evidence = Evidence::Log;
    pipeline.command(&edited(RULE, "22,80>81"));
    pipeline.evidence = Evidence::Replay;
    let detail = pipeline.commit(&edited(RULE, "old allow 22,80>new allow 22")).unwrap_err();
    assert!(detail.contains(") removed that access"), "{detail}");
}

#[test]
fn a_replay_finds_the_versions_of_level_9_past_the_completion_of_level_10() {
    let mut pipeline = Pipeline::at(LEVEL_9, Evidence::Replay, RULE);
    pipeline.command(&edited(RULE, "22,>"));
    pipeline.world.raise_level();
    pipeline.command(&edited(RULE, "22,>81,"));
    pipeline.world.complete_ledgers();
    let detail = pipeline.commit(&edited(RULE, "old>new")).unwrap_err();
    assert!(detail.contains(") removed that access"), "{detail}");
    assert_eq!(pipeline.commit(&edited(RULE, "+tls allow 443 from tag:a to any")), Ok(()));
}

#[test]
fn past_states_of_level_9_neither_hide_an_edit_nor_refuse_a_harmless_file() {
    const TWICE: [&str; 2] = ["22,>443,", "22,>443,8443,"];
    // Two commands, the commit, and whether it loses a restriction.
    let rows = [(TWICE, "+", false), (TWICE, "+ssh allow 22 from tag:a to any", true)];
    for (commands, commit, is_harmful) in rows {
        for is_replayed in [false, true] {
            let mut pipeline = Pipeline::at(LEVEL_9, Evidence::Log, RULE);
            pipeline.refuses_unchecked = false;
            commands.iter().for_each(|it| pipeline.command(&edited(RULE, it)));
            if is_replayed {
                pipeline.evidence = Evidence::Replay;
            }
            let result = pipeline.commit(&edited(RULE, commit));
            assert_eq!(result.is_err(), is_harmful && is_replayed, "{commit}: {result:?}");
            assert_eq!(pipeline.unchecked.is_empty(), is_replayed, "{commit}");
        }
    }
}

#[test]
fn an_edit_without_stored_versions_fails_a_plan_from_level_11_on() {
    let first =
        "routers include-subnets; route 192.168.7.0/24 in; r allow 22 from node:tv to node:web";
    let grant = "+subnet lab 192.168.7.0/24; lab allow 22 from node:tv to subnet:lab";
    for (level, is_refused) in [(LEVEL_10, false), (LEVEL_11, true)] {
        let mut pipeline = Pipeline::at(level, Evidence::Replay, first);
        pipeline.refuses_unchecked = false;
        pipeline.command(&edited(first, "include-subnets>separate"));
        assert_eq!(pipeline.commit(&edited(first, grant)).is_err(), is_refused, "{level}");
        assert_eq!(pipeline.unchecked.is_empty(), is_refused, "{level}");
    }

    let mut twice = by_default(Evidence::Replay, first, "include-subnets>separate");
    twice.upgrade();
    twice.command(first);
    twice.command(&edited(first, "include-subnets>separate"));
    assert!(twice.commit(&edited(first, grant)).unwrap_err().contains("too old"));
}

#[test]
fn a_random_merge_is_as_safe_after_an_upgrade_in_soak() {
    check_random_merges(Evidence::Replay);
}

/// The whole log is the reference: without it, a plan neither refuses more nor is silent about less.
#[test]
fn lost_edits_stop_no_file_that_the_log_would_accept_in_soak() {
    let seeds = if std::env::var_os("CVLAN_SOAK").is_some() { 1_500 } else { 80 };
    let mut failures = Vec::new();
    // In the last one, the file's version is a wrong guess of the replaced one.
    for seed in (0..seeds).chain([1_217]) {
        let mut rng = Rng(seed);
        let first = Vec::from_iter((0..12).map(|slot| random_line(&mut rng, slot)));
        let mut change = |lines: &[String]| {
            let mut lines = lines.to_vec();
            let slot = rng.below(12) as usize;
            lines[slot] = random_line(&mut rng, slot);
            lines
        };
        let one = change(&first);
        let two = change(&one);
        let mut commit = change([&first, &one, &two][seed as usize % 3]);
        commit.push(format!("new-{}", random_line(&mut rng, 0)));
        let texts = [first, one, two, commit].map(|it| it.join("; "));

        let [known, lost] = [Evidence::Log, Evidence::None].map(|evidence| {
            let mut pipeline =
                Pipeline { refuses_unchecked: false, ..Pipeline::with(evidence, &texts[0]) };
            texts[1..3].iter().for_each(|it| pipeline.command(it));
            pipeline.commit(&texts[3]).map(|()| pipeline.unchecked.len())
        });
        if matches!((&known, &lost), (Ok(_), Err(_)) | (Err(_), Ok(0))) {
            failures.push(format!("seed {seed}\n{}\n{known:?}\n{lost:?}", texts.join("\n")));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}
