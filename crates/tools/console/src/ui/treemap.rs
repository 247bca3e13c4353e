//! A squarified treemap (Bruls, Huizing and van Wijk, 2000).

use maud::{Markup, html};

use super::{COLORS, text, units};
use crate::params::Link;

const CANVAS: Rect = Rect { x: 0.0, y: 0.0, width: 1200.0, height: 300.0 };
/// The width of a character of a label, in the units of the canvas.
const CHARACTER: f64 = 8.0;
/// Smaller tiles are merged into one.
const TILES_MAX: usize = 48;

pub(crate) struct Tile {
    pub(crate) name: Vec<u8>,
    pub(crate) size: u64,
    pub(crate) link: Link,
}

#[derive(Clone, Copy, Debug)]
struct Rect {
    x: f64,
    y: f64,
    width: f64,
    height: f64,
}

pub(crate) fn render(mut tiles: Vec<Tile>, format: fn(u64) -> String) -> Markup {
    tiles.retain(|tile| tile.size > 0);
    // Colors follow the order of names, so they stay when sizes change.
    let mut tiles: Vec<(usize, Tile)> = tiles.into_iter().enumerate().collect();
    tiles.sort_by_key(|(_, tile)| std::cmp::Reverse(tile.size));
    let total = tiles.iter().map(|(_, tile)| tile.size).fold(0, u64::saturating_add);
    if tiles.len() > TILES_MAX {
        let size = tiles.drain(TILES_MAX..).map(|(_, tile)| tile.size).fold(0, u64::saturating_add);
        tiles.push((COLORS - 1, Tile { name: b"Smaller prefixes".to_vec(), size, link: Link::to("keys") }));
    }
    let shares: Vec<f64> = tiles.iter().map(|(_, tile)| units::share(tile.size, total)).collect();
    html! {
        svg.treemap viewBox={ "0 0 " (CANVAS.width) " " (CANVAS.height) } {
            @for (((color, tile), share), rect) in tiles.iter().zip(&shares).zip(layout(&shares)) {
                @let name = if tile.name.is_empty() { &b"Other keys"[..] } else { &tile.name };
                @let figure = format!("{} · {}", format(tile.size), units::percent(*share));
                @let tip = format!("{}\n{figure}", text::label(name, 120));
                @let width = ((rect.width - 16.0) / CHARACTER) as usize;
                a class={ "c" (color % COLORS) } href=(tile.link) data-tip=(tip) aria-label=(tip) {
                    rect x=(rect.x) y=(rect.y) width=(rect.width) height=(rect.height) rx="5" {}
                    @if width >= 5 && rect.height >= 28.0 {
                        text x=(rect.x + 9.0) y=(rect.y + 20.0) { (text::label(name, width)) }
                    }
                    @if width >= figure.chars().count() && rect.height >= 48.0 {
                        text.figure x=(rect.x + 9.0) y=(rect.y + 38.0) { (figure) }
                    }
                }
            }
        }
    }
}

/// Fills the canvas with strips along the shorter side of what is left. A strip grows while its tiles get squarer.
fn layout(shares: &[f64]) -> Vec<Rect> {
    let areas: Vec<f64> = shares.iter().map(|share| share * CANVAS.width * CANVAS.height).collect();
    let (mut free, mut rest, mut rects) = (CANVAS, areas.as_slice(), Vec::new());
    while !rest.is_empty() {
        let side = free.width.min(free.height).max(f64::EPSILON);
        let thickness = |count: usize| rest[..count].iter().sum::<f64>() / side;
        let worst = |count: usize| {
            let square = thickness(count).powi(2);
            rest[..count].iter().map(|area| (square / area).max(area / square)).fold(0.0, f64::max)
        };
        let count = (1..rest.len()).find(|count| worst(count + 1) > worst(*count)).unwrap_or(rest.len());
        let (across, is_column, mut offset) = (thickness(count), free.width >= free.height, 0.0);
        for length in rest[..count].iter().map(|area| area / across) {
            rects.push(if is_column {
                Rect { y: free.y + offset, width: across, height: length, ..free }
            } else {
                Rect { x: free.x + offset, width: length, height: across, ..free }
            });
            offset += length;
        }
        free = if is_column {
            Rect { x: free.x + across, width: free.width - across, ..free }
        } else {
            Rect { y: free.y + across, height: free.height - across, ..free }
        };
        rest = &rest[count..];
    }
    rects
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tiles_have_their_share_and_do_not_overlap() {
        let shares = [0.5, 0.2, 0.15, 0.1, 0.049_999, 0.000_001];
        let rects = layout(&shares);
        for (at, (rect, share)) in rects.iter().zip(shares).enumerate() {
            assert!((rect.width * rect.height / (CANVAS.width * CANVAS.height) - share).abs() < 1e-9);
            assert!(rect.x + rect.width < CANVAS.width + 1e-3 && rect.y + rect.height < CANVAS.height + 1e-3);
            let is_apart =
                |other: &Rect| other.x + 1e-6 > rect.x + rect.width || other.y + 1e-6 > rect.y + rect.height;
            assert!(rects[at + 1..].iter().all(is_apart), "{rects:?}");
        }
    }
}
