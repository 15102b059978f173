//! The commands `status`, `tree`, `objects` and `pending`, which show the state of a running
//! cluster.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write;
use std::time::Duration;

use mobula::actors::id::NodeId;
use mobula::node::{
    Majority, NodeStatus, Observer, ObserverError, Pending, Standing, Status, StoreStatus, Stores,
    TreeLine, Trees,
};
use mobula::placement::{Capacity, PendingDemand};
use mobula::store::ObjectInfo;
use mobula_command::{ObserveArgs, silent_text, table};
use serde_json::{Value, json};

pub(crate) fn status(flags: &ObserveArgs) -> Result<String, Box<dyn Error>> {
    let status = flags.query(Observer::status)?;
    Ok(if flags.json { format!("{}\n", status_json(&status)) } else { status_text(&status) })
}

pub(crate) fn tree(flags: &ObserveArgs) -> Result<String, Box<dyn Error>> {
    let (trees, names) = with_names(flags, Observer::trees)?;
    Ok(if flags.json { format!("{}\n", trees_json(&trees)) } else { trees_text(&trees, &names) })
}

pub(crate) fn objects(flags: &ObserveArgs) -> Result<String, Box<dyn Error>> {
    let (stores, names) = with_names(flags, Observer::objects)?;
    Ok(if flags.json {
        format!("{}\n", stores_json(&stores))
    } else {
        stores_text(&stores, &names)
    })
}

pub(crate) fn pending(flags: &ObserveArgs) -> Result<String, Box<dyn Error>> {
    let (pending, names) = with_names(flags, Observer::pending)?;
    Ok(if flags.json {
        format!("{}\n", pending_json(&pending))
    } else {
        pending_text(&pending, &names)
    })
}

/// The names of the nodes. One that has none, or has left, is shown by its id.
struct Names(BTreeMap<NodeId, String>);

fn with_names<T>(
    flags: &ObserveArgs,
    query: impl AsyncFnOnce(&Observer, Duration) -> Result<T, ObserverError>,
) -> Result<(T, Names), Box<dyn Error>> {
    flags.query(async |observer, timeout| {
        let answer = query(observer, timeout).await?;
        let nodes = observer.view(None, timeout).await.unwrap_or_default().into_iter();
        let named = nodes.filter(|node| node.name() != node.node.key.to_string());
        Ok((answer, Names(named.map(|node| (node.node, node.name())).collect())))
    })
}

impl Names {
    fn get(&self, node: &NodeId) -> String {
        self.0.get(node).cloned().unwrap_or_else(|| node.to_string())
    }
}

fn status_text(status: &Status) -> String {
    let heads = ["node", "state", "record", "actors", "cpu", "memory", "devices", "places", "name"];
    let mut rows = vec![heads.map(String::from)];
    rows.extend(status.nodes.iter().map(row));
    let mut text = table(&rows);
    for node in &status.nodes {
        let (kinds, labels) = (node.kinds.join(", "), node.labels.join(", "));
        let counters = node.total.resources().map(|(name, total)| {
            let free = node.free.resources().find(|(other, _)| *other == name);
            format!("{name} {} of {total} free", free.map_or(0.0, |(_, free)| free))
        });
        let counters: Vec<String> = counters.collect();
        let more = [("hosts", kinds), ("labels", labels), ("counts", counters.join(", "))];
        let more: Vec<String> = more
            .iter()
            .filter(|(_, what)| !what.is_empty())
            .map(|(word, what)| format!("{word} {what}"))
            .collect();
        if !more.is_empty() {
            // A `String` takes whatever is written.
            let _ = writeln!(text, "{}: {}", node.node.key, more.join("; "));
        }
    }
    let living = status.nodes.iter().filter(|node| node.standing != Standing::Gone);
    let visitors = living.clone().filter(|node| node.is_visitor()).count();
    let _ = write!(text, "{} nodes, as {} sees them", living.count() - visitors, status.asked.key);
    text +=
        &if visitors > 0 { format!(", and {visitors} scripts or commands\n") } else { "\n".into() };
    text.push_str(&majority_text(&status.majority, &status.nodes));
    text + &silent_text(&status.silent)
}

fn majority_text(majority: &Majority, nodes: &[NodeStatus]) -> String {
    let Majority { reachable, counted, dead, .. } = majority;
    let mut text = match majority.spare() {
        Some(1) => "the majority can bear 1 more loss".to_owned(),
        Some(spare) => format!("the majority can bear {spare} more losses"),
        None => "the majority is lost".to_owned(),
    };
    let _ = writeln!(text, ": {reachable} of {counted} members answer");
    let dead = nodes.iter().filter(|status| dead.contains(&status.node));
    let names = Vec::from_iter(dead.map(NodeStatus::name)).join(", ");
    if !names.is_empty() {
        let _ = writeln!(text, "dead and not retired yet (see `mobula retire`): {names}");
    }
    text
}

fn row(status: &NodeStatus) -> [String; 9] {
    let NodeStatus { total, free, .. } = status;
    let unknown = || "-".to_owned();
    let known = |text: String| if status.record_age.is_some() { text } else { unknown() };
    let cores = |milli: u32| f64::from(milli) / 1_000.0;
    let mib = |bytes: u64| bytes >> 20;
    let devices = |of: &Capacity| {
        of.devices.iter().map(|device| u64::from(device.gpu_milli)).sum::<u64>() as f64 / 1_000.0
    };
    [
        status.node.to_string(),
        standing(status.standing).to_owned() + if status.draining { ", draining" } else { "" },
        status.record_age.map_or_else(unknown, |age| format!("{:.1} s", age.as_secs_f64())),
        status.actors.map_or_else(unknown, |actors| actors.to_string()),
        known(format!("{} of {} free", cores(free.cpu_milli), cores(total.cpu_milli))),
        known(format!("{} of {} MiB free", mib(free.memory_bytes), mib(total.memory_bytes))),
        known(format!("{} of {} free", devices(free), devices(total))),
        known(format!("{} of {} free", free.actors, total.actors)),
        status.name(),
    ]
}

fn standing(standing: Standing) -> &'static str {
    match standing {
        Standing::Alive => "alive",
        Standing::Suspect => "suspect",
        Standing::Unreachable => "unreachable",
        Standing::Gone => "gone",
    }
}

fn trees_text(trees: &Trees, names: &Names) -> String {
    let mut text = String::new();
    for (node, lines) in &trees.nodes {
        let _ = writeln!(
            text,
            "{}{}",
            names.get(node),
            if lines.is_empty() { ": no tree" } else { "" }
        );
        text += &table(&lines.iter().map(|line| tree_row(node, line, names)).collect::<Vec<_>>());
    }
    text + &silent_text(&trees.silent)
}

fn tree_row(here: &NodeId, line: &TreeLine, names: &Names) -> [String; 5] {
    let indent = 2 * line.depth + 2;
    if line.left_out > 0 {
        let name = format!("{:indent$}and {} more", "", line.left_out);
        return [name, String::new(), String::new(), String::new(), String::new()];
    }
    let mut more = Vec::new();
    if line.node != *here {
        more.push(format!("on {}", names.get(&line.node)));
    }
    if line.restarts > 0 {
        more.push(format!("restarted {}x", line.restarts));
    }
    more.extend(line.waits.as_ref().map(|why| format!("waits: {why}")));
    more.extend(line.last_exit.as_ref().map(|exit| format!("last: {exit}")));
    let kind = line.kind.trim_prefix("mobula.code.");
    let what = match &line.below {
        Some(below) => format!("{kind}, {below}"),
        None => kind.to_owned(),
    };
    let run = line.epoch.map_or_default(|epoch| epoch.to_string());
    [format!("{:indent$}{}", "", line.name), line.state.clone(), what, run, more.join(", ")]
}

fn stores_text(stores: &Stores, names: &Names) -> String {
    let mib = |bytes: u64| bytes.div_ceil(1 << 20);
    let mut text = String::new();
    for (node, StoreStatus { usage, largest }) in &stores.nodes {
        let _ = writeln!(
            text,
            "{}: {} objects, {} of {} MiB in memory, {} of {} MiB on disk",
            names.get(node),
            usage.objects,
            mib(usage.memory_bytes),
            mib(usage.memory_bytes_max),
            mib(usage.disk_bytes),
            mib(usage.disk_bytes_max),
        );
        text += &table(
            &largest.iter().map(|object| object_row(node, object, names)).collect::<Vec<_>>(),
        );
        let others = usage.objects.saturating_sub(largest.len());
        if others > 0 {
            let _ = writeln!(text, "  and {others} smaller ones");
        }
    }
    text + &silent_text(&stores.silent)
}

fn object_row(here: &NodeId, object: &ObjectInfo, names: &Names) -> [String; 5] {
    let name = format!("  object {}", object.id.number);
    let owner = object.id.owner;
    let whose = if owner == *here { String::new() } else { format!("of {}", names.get(&owner)) };
    let place = match (object.in_memory, object.on_disk) {
        (true, true) => "in memory and on disk",
        (true, false) => "in memory",
        (false, true) => "on disk",
        (false, false) => "elsewhere",
    };
    let holders: Vec<String> = object.leases.iter().map(|node| names.get(node)).collect();
    let held = match (object.references, holders.is_empty()) {
        (0, false) => format!("held by {}", holders.join(", ")),
        (references, true) => format!("{references} references"),
        (references, false) => format!("{references} references, held by {}", holders.join(", ")),
    };
    [name, format!("{} bytes", object.bytes), place.into(), whose, held]
}

fn pending_text(pending: &Pending, names: &Names) -> String {
    let heads = ["placed from", "kind", "needs", "wait", "impossible", "oldest", "missing"];
    let mut rows = vec![heads.map(String::from)];
    let mut left_out = 0;
    for (node, unplaced) in &pending.nodes {
        rows.extend(unplaced.groups.iter().map(|group| pending_row(names.get(node), group)));
        left_out += unplaced.left_out;
    }
    let mut text = match rows.len() {
        1 => "nothing is pending\n".to_owned(),
        _ => table(&rows),
    };
    if left_out > 0 {
        // A `String` takes whatever is written.
        let _ = writeln!(text, "and {left_out} more kinds of demand");
    }
    text + &silent_text(&pending.silent)
}

fn pending_row(node: String, group: &PendingDemand) -> [String; 7] {
    [
        node,
        group.kind.clone(),
        group.needs(),
        group.waiting.to_string(),
        group.impossible.to_string(),
        format!("{:.1} s", group.oldest.as_secs_f64()),
        group.missing.clone(),
    ]
}

fn status_json(status: &Status) -> Value {
    let nodes = status.nodes.iter().map(|node| {
        json!({
            "key": format!("{:#}", node.node.key),
            "boot": node.node.boot,
            "state": standing(node.standing),
            "draining": node.draining,
            "address": node.address,
            "record_age_s": node.record_age.map(|age| age.as_secs_f64()),
            "total": node.total,
            "free": node.free,
            "kinds": node.kinds,
            "labels": node.labels,
            "actors": node.actors,
        })
    });
    let majority = json!({
        "counted": status.majority.counted,
        "reachable": status.majority.reachable,
        "spare": status.majority.spare(),
        "dead": status.majority.dead.iter().map(node_json).collect::<Vec<_>>(),
    });
    json!({
        "asked": node_json(&status.asked),
        "majority": majority,
        "nodes": nodes.collect::<Vec<_>>(),
        "silent": status.silent.iter().map(node_json).collect::<Vec<_>>(),
    })
}

fn trees_json(trees: &Trees) -> Value {
    let nodes = trees.nodes.iter().map(|(node, lines)| {
        let mut told = node_json(node);
        told["lines"] = lines.iter().map(line_json).collect();
        told
    });
    json!({
        "nodes": nodes.collect::<Vec<_>>(),
        "silent": trees.silent.iter().map(node_json).collect::<Vec<_>>(),
    })
}

fn pending_json(pending: &Pending) -> Value {
    let group = |group: &PendingDemand| {
        json!({
            "kind": group.kind,
            "demand": group.demand,
            "waiting": group.waiting,
            "impossible": group.impossible,
            "oldest_s": group.oldest.as_secs_f64(),
            "missing": group.missing,
        })
    };
    let nodes = pending.nodes.iter().map(|(node, unplaced)| {
        let mut told = node_json(node);
        told["groups"] = unplaced.groups.iter().map(group).collect();
        told["left_out"] = json!(unplaced.left_out);
        told
    });
    json!({
        "nodes": nodes.collect::<Vec<_>>(),
        "silent": pending.silent.iter().map(node_json).collect::<Vec<_>>(),
    })
}

fn stores_json(stores: &Stores) -> Value {
    let nodes = stores.nodes.iter().map(|(node, store)| {
        let mut told = node_json(node);
        told["usage"] = json!(store.usage);
        told["largest"] = store.largest.iter().map(object_json).collect();
        told
    });
    json!({
        "nodes": nodes.collect::<Vec<_>>(),
        "silent": stores.silent.iter().map(node_json).collect::<Vec<_>>(),
    })
}

fn object_json(object: &ObjectInfo) -> Value {
    json!({
        "owner": node_json(&object.id.owner),
        "number": object.id.number,
        "bytes": object.bytes,
        "in_memory": object.in_memory,
        "on_disk": object.on_disk,
        "references": object.references,
        "on_way": object.on_way,
        "leases": object.leases.iter().map(node_json).collect::<Vec<_>>(),
        "copies": object.copies.iter().map(node_json).collect::<Vec<_>>(),
    })
}

fn line_json(line: &TreeLine) -> Value {
    json!({
        "depth": line.depth,
        "name": line.name,
        "kind": line.kind,
        "state": line.state,
        "below": line.below,
        "actor": line.actor.map(|actor| actor.to_string()),
        "epoch": line.epoch.map(|epoch| epoch.0),
        "node": node_json(&line.node),
        "restarts": line.restarts,
        "waits": line.waits,
        "last_exit": line.last_exit,
        "left_out": line.left_out,
    })
}

fn node_json(node: &NodeId) -> Value {
    json!({ "key": format!("{:#}", node.key), "boot": node.boot })
}
