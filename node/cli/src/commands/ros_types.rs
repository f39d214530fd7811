//! Turns `--ros-topic` and `--ros-type` into captures, with the definitions of the user's installation.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use odgm_shard_protocol::text;
use odgm_shard_server::cluster::capture::CaptureSpec;
use odgm_shard_server::ros::{DefinitionError, NO_HASH, RosType, TypeName};
use serde_json::{Value, json};

use super::arguments::RosTopics;
use crate::output::Failure;

const MAX_FILE_BYTES: u64 = 1 << 20;

pub(super) fn captures(given: &RosTopics) -> Result<Vec<CaptureSpec>, Failure> {
    if !given.ros_type.is_empty() && given.ros_type.len() != given.ros_topic.len() {
        return Err(Failure::Usage(
            "give one --ros-type for each --ros-topic, in the same order, or none".into(),
        ));
    }
    if let Some(missing) = given.ros_path.iter().find(|folder| !folder.is_dir()) {
        return Err(Failure::Usage(format!("--ros-path {} is not a folder", missing.display())));
    }
    let installed = std::env::var_os("AMENT_PREFIX_PATH").unwrap_or_default();
    let installed = std::env::split_paths(&installed).filter(|folder| !folder.as_os_str().is_empty());
    let folders = Vec::from_iter(given.ros_path.iter().cloned().chain(installed));
    let capture = |(number, topic): (usize, &String)| {
        let domain = given.ros_domain.map_or_else(domain, Ok)?;
        let mut capture = CaptureSpec::new(format!("{domain}/{topic}/*/*"));
        // The ids then do not depend on the order of the topics, which may differ in the target of a mirror.
        capture.strip_prefix = Some(false);
        let loaded = given.ros_type.get(number).map(|name| load(&folders, name)).transpose();
        capture.ros_type = loaded.map_err(|error| Failure::Usage(error.to_string()))?.map(Arc::new);
        Ok(capture)
    };
    given.ros_topic.iter().enumerate().map(capture).collect()
}

/// Returns the update that adds topics to the settings of a collection, or replaces their types.
pub(super) fn update(settings: &Value, topics: Vec<CaptureSpec>) -> Value {
    let mut all = settings["capture"].as_array().cloned().unwrap_or_default();
    for topic in topics {
        if let Some(present) = all.iter_mut().find(|present| present["keys"] == topic.keys) {
            topic.ros_type.iter().for_each(|ros_type| present["ros_type"] = json!(ros_type));
            continue;
        }
        let mut added = json!(topic);
        for shared in ["series", "drop_oldest"] {
            if let Some(value) = settings["capture"][0].get(shared) {
                added[shared] = value.clone();
            }
        }
        all.push(added);
    }
    json!({"capture": all})
}

fn domain() -> Result<u32, Failure> {
    match std::env::var_os("ROS_DOMAIN_ID").unwrap_or_default().to_string_lossy().trim() {
        "" => Ok(0),
        id => {
            id.parse().map_err(|_| Failure::Usage(format!("ROS_DOMAIN_ID is {id:?}, which is not a number")))
        }
    }
}

fn load(folders: &[PathBuf], name: &TypeName) -> Result<RosType, DefinitionError> {
    let hash = installed_hash(&find(folders, name)?, name);
    RosType::collect(name, hash, &mut |name| read(&find(folders, name)?))
}

/// An installation has an `.idl` file beside each definition and, after Humble, a `.json` file with the hash.
fn installed_hash(definition: &Path, name: &TypeName) -> Option<String> {
    let Ok(described) = read(&definition.with_extension("json")) else {
        let is_humble = match std::env::var("ROS_DISTRO") {
            Ok(distribution) => distribution == "humble",
            Err(_) => definition.with_extension("idl").is_file(),
        };
        return is_humble.then(|| NO_HASH.to_owned());
    };
    let (described, name) = (serde_json::from_str::<Value>(&described).ok()?, name.to_string());
    let own = described["type_hashes"].as_array()?.iter().find(|hash| hash["type_name"] == name)?;
    own["hash_string"].as_str().map(str::to_owned)
}

/// A folder is an installation, holds packages, or is a package.
fn find(folders: &[PathBuf], name: &TypeName) -> Result<PathBuf, DefinitionError> {
    let file = format!("{}/msg/{}.msg", name.package, name.name);
    let places = |folder: &PathBuf| {
        let is_package = folder.canonicalize().is_ok_and(|folder| folder.ends_with(&name.package));
        [folder.join("share"), folder.clone()].into_iter().chain(is_package.then(|| folder.join("..")))
    };
    folders.iter().flat_map(places).map(|place| place.join(&file)).find(|path| path.is_file()).ok_or_else(|| {
        DefinitionError(format!(
            "{file} was not found in AMENT_PREFIX_PATH or --ros-path; source the setup.bash of your ROS workspace, \
             or name the folder that contains {}",
            name.package
        ))
    })
}

fn read(path: &Path) -> Result<String, DefinitionError> {
    let (mut bytes, shown) = (Vec::new(), path.display());
    let read =
        std::fs::File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
    if read.map_err(|error| DefinitionError(format!("{shown}: {error}")))? as u64 > MAX_FILE_BYTES {
        return Err(DefinitionError(format!("{shown} exceeds the limit of {MAX_FILE_BYTES} bytes")));
    }
    Ok(text::decode(&bytes).map_err(|error| DefinitionError(format!("{shown} {error}")))?.into_owned())
}
