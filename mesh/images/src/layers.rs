//! Unpacks each layer into a folder of its own, which all images with that layer share.
//!
//! A layer is applied through an overlay of the layers below it. So the kernel records what the layer removes, and the
//! result equals that of unpacking all layers into one folder: a layer can write through a link of a lower one, and make
//! a hard link to one of its files. The content of a folder thus depends on the layers below, and so does its name.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use hedgerow_sys::overlay;

use crate::ImageError;
use crate::busy::lock;
use crate::digest::Digest;
use crate::free_space::FreeSpace;
use crate::recipe::Recipe;
use crate::store::{Folder, ROOT, create_root};
use crate::unpack::{Totals, Unpacker};

/// The folder of the store with the unpacked layers.
pub(crate) const LAYERS: &str = "layers";
/// The folder of the store with the images that consist of such layers.
pub(crate) const LAYERED: &str = "layered";
/// The file of a layer with the [`Totals`] of itself and the layers below.
const TOTALS: &str = "totals";

/// Applies the layer with this number. The lowest one is 0.
type Apply<'a> = &'a dyn Fn(usize, &mut Unpacker) -> Result<(), ImageError>;

/// The list of the layers of an image for [`overlay`], if all of them are unpacked.
pub(crate) fn find(folder: &Folder, recipe: &Recipe) -> Option<PathBuf> {
    let (image, chain) = (folder.place(LAYERED, &recipe.manifest), chain(recipe));
    let is_listed = listed(&image).is_ok_and(|listed| listed.iter().eq(chain.iter().rev()));
    // A power cut during a removal can leave a list without its layers.
    let is_complete = is_listed && chain.iter().all(|id| folder.place(LAYERS, id).exists());
    is_complete.then(|| image.join(ROOT))
}

/// The layers that the image in this folder of [`LAYERED`] needs.
pub(crate) fn listed(image: &Path) -> io::Result<Vec<Digest>> {
    let id = |root: &PathBuf| Digest::of_file_name(root.parent()?.file_name()?);
    Ok(overlay::layers(&image.join(ROOT))?.iter().filter_map(id).collect())
}

/// Unpacks those layers of an image that are missing, and returns the list of all. The image must have between one and
/// [`overlay::LAYERS_MAX`] layers.
pub(crate) fn unpack(
    folder: &Folder,
    recipe: &Recipe,
    apply: Apply<'_>,
) -> Result<PathBuf, ImageError> {
    let chain = chain(recipe);
    // Until the list exists, only these claims protect the layers from removal.
    let claims = Vec::from_iter(chain.iter().map(|id| folder.busy.claim(id)));
    let is_missing = |id: &Digest| !folder.place(LAYERS, id).exists();

    // Unpacked layers are larger than packed ones.
    let missing = recipe.layers.iter().zip(&chain).filter(|(_, id)| is_missing(id));
    FreeSpace::of(&folder.path, missing.map(|((blob, _), _)| blob.size).sum())?;

    for (number, (id, claim)) in chain.iter().zip(&claims).enumerate() {
        let _working = lock(claim);
        if is_missing(id) {
            unpack_one(folder, id, &chain[..number], apply)?;
        }
    }

    let image = folder.place(LAYERED, &recipe.manifest);
    let (new, old) = (folder.temporary(), folder.temporary());
    let line = |id: &Digest| format!("../../{LAYERS}/{}/{ROOT}\n", id.hex());
    let list: String = chain.iter().rev().map(line).collect();
    fs::create_dir(&new.0)
        .and_then(|()| fs::write(new.0.join(ROOT), list))
        .map_err(ImageError::disk("create", &new.0))?;
    // Usually there is no earlier list. If there is one, it may be damaged.
    let _ = fs::rename(&image, &old.0);
    folder.add(&image, new, 0)?;
    Ok(image.join(ROOT))
}

/// Unpacks the layer `id` on top of the layers `below`, whose first is the lowest.
fn unpack_one(
    folder: &Folder,
    id: &Digest,
    below: &[Digest],
    apply: Apply<'_>,
) -> Result<(), ImageError> {
    let (layer, work, empty) = (folder.temporary(), folder.temporary(), folder.temporary());
    let upper = create_root(&layer.0)?;
    let mut lower =
        Vec::from_iter(below.iter().rev().map(|id| folder.place(LAYERS, id).join(ROOT)));
    // The lowest layer needs no overlay. But it gets one, so that a disk that cannot have overlays fails at once.
    if lower.is_empty() {
        lower.push(create_root(&empty.0)?);
    }

    let open = || {
        // The root of an overlay has the mode of its upper folder.
        let mode = fs::metadata(&lower[0])?.permissions().mode();
        fs::set_permissions(&upper, fs::Permissions::from_mode(mode))?;
        fs::create_dir(&work.0)?;
        overlay::open_writable(&lower, &upper, &work.0)
    };
    let merged = open().map_err(ImageError::disk("put a layer on", &lower[0]))?;

    let before = below.last().map(|id| totals_of(&folder.place(LAYERS, id))).transpose()?;
    let mut unpacker = Unpacker::new(&upper, FreeSpace::of(&folder.path, 0)?)?
        .through(merged)
        .after(before.unwrap_or_default());
    let bytes_before = unpacker.bytes();
    apply(below.len(), &mut unpacker)?;
    let (bytes, totals) = (unpacker.bytes() - bytes_before, unpacker.totals());
    // This ends the overlay, whose folders must not change while it is mounted.
    drop(unpacker);

    let json = serde_json::to_vec(&totals).expect("it has only numbers");
    fs::write(layer.0.join(TOTALS), json).map_err(ImageError::disk("write into", &layer.0))?;
    folder.add(&folder.place(LAYERS, id), layer, bytes)
}

fn totals_of(layer: &Path) -> Result<Totals, ImageError> {
    let path = layer.join(TOTALS);
    let json = fs::read(&path).map_err(ImageError::disk("read", &path))?;
    serde_json::from_slice(&json).map_err(ImageError::disk("read", &path))
}

/// The names of the layers of an image, lowest first. Each one depends on its layer and on all layers below.
///
/// Unlike in the chain IDs of the OCI image specification, the digest of the lowest layer is hashed, too. Otherwise an
/// image could claim a layer from the middle of another image as its lowest one.
fn chain(recipe: &Recipe) -> Vec<Digest> {
    let mut chain: Vec<Digest> = Vec::new();
    for (_, plain) in &recipe.layers {
        let below = chain.last().map(Digest::to_string).unwrap_or_default();
        chain.push(Digest::of_text(&format!("{below} {plain}")));
    }
    chain
}
