// Ranks the results of mdBook's search box. mdBook's own ranking has no weights for pages, ignores word order, drops
// words such as "no" and "not", and finds nothing if one word of a pasted error is missing from the manual.
//
// This is BM25 over mdBook's sections, with bonuses for headings and for words in the query's order.
// `cargo xtask site` defines GUIDES, the pages that docs/README.md lists under a task, not as references.
(() => {
    'use strict';

    // Words that operators use for the same thing, and that the stemmer keeps apart.
    const SYNONYMS = new Map(Object.entries({
        loss: 'lost', lose: 'lost', forgotten: 'forgot', forget: 'forgot', recovery: 'recover', expiry: 'expire',
        defrag: 'defragment', cert: 'certificate', certs: 'certificate', auth: 'authentication', db: 'database',
        pvc: 'volume', k8s: 'kubernetes', ram: 'memory', oom: 'oomkilled', rollback: 'downgrade',
        node: 'member', nodes: 'member', dead: 'lost', died: 'lost', inconsistent: 'differ', inconsistency: 'differ',
    }));
    const QUERY_WORDS_MAX = 60;
    const STOP_WORD_WEIGHT = 0.4;
    // A last word that the manual lacks may be incomplete, so it matches longer ones.
    const PREFIX_MATCH = 0.5;
    const HEADING = 2.5, PAGE_TITLE = 0.6, HEADING_PAIR = 1.5, BODY_PAIR = 1.2;
    // Results with less than this share of the best score are noise.
    const SCORE_SHARE_MIN = 0.1;

    // Short numbers are mostly parts of addresses, times and versions.
    const words = text => text.toLowerCase().replace(/\b[a-z]+n['’]t\b/g, 'not').split(/[^a-z0-9]+/)
        .filter(word => !/^\d{0,2}$/.test(word));
    const stems = new Map();
    function stem(word) {
        if (!stems.has(word)) stems.set(word, elasticlunr.stemmer(SYNONYMS.get(word) || word));
        return stems.get(word);
    }

    function field(text) {
        const terms = words(text).map(stem), counts = new Map();
        for (const term of terms) counts.set(term, (counts.get(term) || 0) + 1);
        return { counts, length: terms.length, text: ` ${terms.join(' ')} ` };
    }

    function readSections(index) {
        const titles = new Map();
        return Object.entries(index.documentStore.docs).map(([ref, doc]) => {
            const page = window.search.doc_urls[ref].split('#')[0];
            if (!titles.has(page)) titles.set(page, field(doc.title));
            return { ref, doc, page, title: titles.get(page), heading: field(doc.title), body: field(doc.body) };
        });
    }

    // `name` is the query if it looks like a flag, a variable or a metric.
    function pageWeight({ page, doc }, name) {
        const isReference = /^docs\/reference\/(flags|metrics|etcdctl|etcdutl)\./.test(page);
        if (name && isReference && doc.body.includes(name)) return page.includes('/etcd') ? 2 : 4;
        if (page === 'docs/fix/troubleshooting.html') return 1.15;
        if (GUIDES.includes(page) && page.startsWith('docs/')) return 1;
        const isBackground = /^(ARCHITECTURE|CONTRIBUTING|docs\/(README|reference\/differences))/;
        return isBackground.test(page) ? 0.25 : 0.5;
    }

    function count(text, term) {
        return text.counts.get(term.stem) || (term.isPrefix && text.text.includes(` ${term.stem}`) ? PREFIX_MATCH : 0);
    }

    // Leaves out what surrounds a pasted message: the other fields of a JSON log message, and gRPC's status code.
    function message(query) {
        const fields = [...query.matchAll(/"(?:msg|error)":"((?:[^"\\]|\\.)*)/g)].map(match => match[1]);
        return (fields.join(' ') || query).replace(/(Error: )?rpc error: code = \w+ desc =/g, '');
    }

    function readQuery(query, sections) {
        return words(message(query)).slice(0, QUERY_WORDS_MAX).map((word, position, all) => {
            const term = { stem: stem(word), isPrefix: false };
            const matches = () => sections.filter(({ heading, body }) => count(heading, term) || count(body, term)).length;
            term.isPrefix = position === all.length - 1 && !matches();
            const found = matches();
            const rarity = found && Math.log(1 + sections.length / found);
            const isStopWord = !elasticlunr.stopWordFilter(word) || word === 'etcd';
            return { ...term, weight: isStopWord ? Math.min(rarity, STOP_WORD_WEIGHT) : rarity };
        });
    }

    function score({ title, heading, body }, terms, meanLength) {
        const saturation = 1.2 * (0.5 + 0.5 * body.length / meanLength);
        let sum = 0, matched = 0, total = 0;
        // A short heading that matches is more likely to be the topic than a long one.
        const focus = Math.min(1, terms.filter(term => count(heading, term)).length / (heading.length || 1));
        terms.forEach((term, position) => {
            const [inTitle, inHeading] = [title, heading].map(text => Math.min(1, count(text, term)));
            const inBody = count(body, term);
            total += term.weight;
            if (inTitle || inHeading || inBody) matched += term.weight;
            sum += term.weight * (HEADING * inHeading * (1 + focus) / 2 + PAGE_TITLE * inTitle + 2 * inBody / (inBody + saturation));
            const next = terms[position + 1];
            if (!next) return;
            const pair = ` ${term.stem} ${next.stem} `;
            const bonus = heading.text.includes(pair) ? HEADING_PAIR + BODY_PAIR : body.text.includes(pair) ? BODY_PAIR : 0;
            sum += bonus * (term.weight + next.weight) / 2;
        });
        return total && sum * (matched / total) ** 2;
    }

    let sections;
    function search(query) {
        sections ??= readSections(this);
        const terms = readQuery(query, sections);
        const meanLength = sections.reduce((sum, { body }) => sum + body.length, 0) / sections.length;
        const name = /^\S*[-_]\S+$/.test(query) && query.split('=')[0];
        const results = sections
            .map(one => ({ ref: one.ref, doc: one.doc, score: score(one, terms, meanLength) * pageWeight(one, name) }))
            .sort((a, b) => b.score - a.score);
        return results.filter(result => result.score > results[0].score * SCORE_SHARE_MIN);
    }

    // mdBook loads its index on demand, and searches as soon as it has arrived. A capturing listener runs before that.
    document.addEventListener('load', event => {
        if (event.target.id === 'mdbook-search-index') elasticlunr.Index.prototype.search = search;
    }, true);
})();
